//! Finds the unfinished records of a group in a log.

use crate::Error;
use crate::log::{Chunk, Log, Position, Want};
use crate::types::{Budget, GroupKey, Offset, Partition, Progress, Stored};

const READ_MAX: Budget = Budget::new(4096, 2 << 20);
/// The search ends after this much.
const SEARCH_MAX: Budget = Budget::new(1_000_000, 256 << 20);

/// The records of a group that some progress does not cover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unfinished {
    /// The first of them.
    pub head: Option<Stored>,
    /// How many were found.
    pub records: u64,
    /// Whether the search reached the end of the partition.
    pub is_complete: bool,
}

impl Unfinished {
    /// Reads a partition from where the group may be unfinished, for at most a million records or 256 MiB. Records
    /// are matched by their own key.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn find(
        log: &dyn Log,
        partition: Partition,
        progress: &Progress,
        key: &GroupKey,
    ) -> Result<Self, Error> {
        Self::find_with(log, partition, progress, key, |_| {}).await
    }

    /// `rekey` replaces the keys of a chunk with those of its groups.
    pub(crate) async fn find_with(
        log: &dyn Log,
        partition: Partition,
        progress: &Progress,
        key: &GroupKey,
        rekey: impl Fn(&mut Chunk),
    ) -> Result<Self, Error> {
        let progress = progress.of_group(Some(key));
        let offset_at =
            async |at| Ok::<Offset, Error>(log.end(partition, at).await?.unwrap_or_default());
        let (mut from, end) = (
            progress.next.max(offset_at(Position::Earliest).await?),
            offset_at(Position::End).await?,
        );
        let (mut found, mut left) = (Self::default(), SEARCH_MAX);
        while from < end && !left.is_spent() {
            let chunks = log.read(&[Want { partition, from, max: READ_MAX }], READ_MAX).await?;
            let Some(mut chunk) = chunks.into_iter().find(|chunk| chunk.next > from) else { break };
            rekey(&mut chunk);
            from = chunk.next;
            for stored in chunk.records {
                left = left.minus(Budget::new(1, stored.record.size_bytes() as u64));
                if stored.key() == Some(key) && !progress.covers(stored.offset) {
                    found.records += 1;
                    found.head.get_or_insert(stored);
                }
            }
        }
        Ok(Self { is_complete: from >= end, ..found })
    }
}
