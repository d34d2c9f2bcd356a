//! Refuses changes that would reorder a group that a resize has moved.
//!
//! Only the first record of such a group names its predecessor. If that record is passed, the next ones do not wait.

use super::access::Access;
use crate::Error;
use crate::dead_letter::read_next;
use crate::log::{Chunk, Position};
use crate::resize::{Barrier, Growth, Predecessor};
use crate::sorted_map::SortedMap;
use crate::types::{IsolatedProgress, Offset, Partition, Progress};

const ACROSS_RESIZE: &str = "a replay from before the resize must move all partitions at once; seek to a later \
                             position, or leave one member running and repeat the seek for all partitions";
const ACROSS_GROWTH: &str = "records from before it would run after their successors in other partitions; seek \
                             all partitions, to the earliest offset or to a time";

/// The progress of a subscription as it will be after a change.
pub(super) struct Planned<'a> {
    access: &'a Access,
    /// The new positions of a seek.
    moved: SortedMap<Partition, Offset>,
    /// The stored progress of each partition, and its earliest offset.
    stored: SortedMap<Partition, (Progress, Offset)>,
    /// Members run the partitions that are not moved.
    is_live: bool,
}

impl<'a> Planned<'a> {
    pub(super) const fn new(access: &'a Access, moved: SortedMap<Partition, Offset>) -> Self {
        Self { access, moved, stored: SortedMap::new(), is_live: false }
    }

    pub(super) const fn live(access: &'a Access, moved: SortedMap<Partition, Offset>) -> Self {
        Self { access, moved, stored: SortedMap::new(), is_live: true }
    }

    /// A partition whose new position could reorder a group, and why.
    pub(super) async fn conflict(&mut self) -> Result<Option<(Partition, String)>, Error> {
        let resizes = self.access.log.resizes().await?;
        let resizes: Vec<_> = resizes.into_iter().map(|resize| resize.ends).collect();
        for (partition, to) in self.moved.clone() {
            if self.replays_across_growth(partition, to).await? {
                let cause = if self.is_live { ACROSS_RESIZE } else { ACROSS_GROWTH };
                return Ok(Some((partition, cause.to_owned())));
            }
            if !resizes.is_empty()
                && let Some(cause) = self.seek_conflict(partition, to, &resizes).await?
            {
                return Ok(Some((partition, cause)));
            }
        }
        Ok(None)
    }

    /// For a log that lists no resizes: whether the replay may include keys that have since moved to a partition that
    /// does not repeat.
    async fn replays_across_growth(
        &mut self,
        partition: Partition,
        to: Offset,
    ) -> Result<bool, Error> {
        let count = self.access.log.readable_partitions();
        if self.access.log.growth() == Growth::Coordinated
            || self.moved.len() >= count.get() as usize
        {
            return Ok(false);
        }
        let progress = self.access.read(partition).await?;
        let Some(progress) = progress.filter(|progress| to < progress.end()) else {
            return Ok(false);
        };
        if !progress.growth().is_some_and(|mark| mark.may_have_moved(to, count)) {
            return Ok(false);
        }
        for other in (0..count.get()).map(Partition::new) {
            if !self.moved.contains_key(&other)
                && (self.is_live || self.has_finished(other).await?)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn has_finished(&mut self, partition: Partition) -> Result<bool, Error> {
        let (progress, start) = self.stored(partition).await?;
        Ok(progress.end() > *start)
    }

    /// A record of the chunk whose barrier may still be closed, and what to do about it.
    pub(super) async fn waiting(
        &mut self,
        chunk: &Chunk,
    ) -> Result<Option<(Offset, String)>, Error> {
        let log = &self.access.log;
        let barriers =
            if log.has_barriers(chunk) { log.barriers(chunk).await? } else { Vec::new() };
        for Barrier { records, partition, until } in barriers {
            let previous = match until {
                Predecessor::Record(offset) => Some(offset),
                Predecessor::Removed { .. } => None,
                // The next records have this barrier too.
                Predecessor::Below(_) => continue,
            };
            let index = chunk.records.binary_search_by_key(&records.start, |it| it.offset);
            let Ok(index) = index else { continue };
            let moved = self.moved.get(&partition).copied();
            let (progress, start) = self.stored(partition).await?;
            let is_finished = |offset: Offset| {
                let isolated = || progress.isolated().filter(IsolatedProgress::uses_record_keys);
                let is_covered = || {
                    progress.covers(offset)
                        || isolated()
                            .is_some_and(|it| it.covers(offset, chunk.records[index].key()))
                };
                match moved {
                    _ if offset < *start => true,
                    Some(to) => offset < to,
                    // A skip says nothing about the earlier records of its group.
                    None => {
                        offset < progress.next
                            || is_covered() && !progress.skipped().contains(&offset)
                    }
                }
            };
            let cause = match previous.filter(|offset| !is_finished(*offset)) {
                Some(offset) => format!(
                    "waits for offset {offset} of partition {partition}; let that record finish first"
                ),
                None if progress.has_parked_groups() => format!(
                    "may wait for parked records in partition {partition}; first redrive or discard the keys that \
                     are parked there"
                ),
                None if abandons_replay(progress, moved) => format!(
                    "may wait for dead letters in partition {partition}, which return if their replay is skipped; \
                     first let that replay finish"
                ),
                None => continue,
            };
            return Ok(Some((records.start, cause)));
        }
        Ok(None)
    }

    /// Why the seek of `partition` to `to` could reorder a group, if it could.
    async fn seek_conflict(
        &mut self,
        partition: Partition,
        to: Offset,
        resizes: &[Vec<Offset>],
    ) -> Result<Option<String>, Error> {
        let end = |ends: &[Offset], of: Partition| {
            ends.get(of.get() as usize).copied().unwrap_or_default()
        };
        let (progress, start) = self.stored(partition).await?;
        let (from, finished_below) = (progress.next.max(*start), progress.end().max(*start));
        let count = self.access.log.readable_partitions().get();
        let (mut passed, is_live) = (to, self.is_live);
        for other in (0..count).map(Partition::new).filter(|it| *it != partition) {
            let moved = self.moved.get(&other).copied();
            let (progress, start) = self.stored(other).await?;
            for ends in resizes {
                let (own_end, other_end) = (end(ends, partition), end(ends, other));
                let is_replayed = to < own_end.min(finished_below);
                // A member that has seen the predecessors finished does not look again.
                if is_replayed && moved.is_none() && is_live {
                    return Ok(Some(ACROSS_RESIZE.to_owned()));
                }
                if is_replayed && moved.unwrap_or_else(|| progress.end()) > other_end.max(*start) {
                    return Ok(Some(format!(
                        "records from before it would run after their successors in partition {other}; seek all \
                         partitions, to the earliest offset or to a time"
                    )));
                }
                let is_behind = moved.unwrap_or(progress.next).max(*start) < other_end;
                if is_behind || progress.has_parked_groups() || abandons_replay(progress, moved) {
                    passed = passed.min(own_end.max(from));
                }
            }
        }
        let mut spans = [(partition, passed..to)].into();
        while let Some(chunks) = read_next(&*self.access.log, &mut spans).await? {
            for chunk in chunks {
                if let Some((offset, cause)) = self.waiting(&chunk).await? {
                    return Ok(Some(format!("the seek passes offset {offset}, which {cause}")));
                }
            }
        }
        Ok(None)
    }

    async fn stored(&mut self, partition: Partition) -> Result<&(Progress, Offset), Error> {
        if !self.stored.contains_key(&partition) {
            let progress = self.access.read(partition).await?.unwrap_or_default();
            let start = self.access.log.end(partition, Position::Earliest).await?;
            self.stored.insert(partition, (progress, start.unwrap_or_default()));
        }
        Ok(&self.stored[&partition])
    }
}

/// Whether the next claim may restore dead letters, because the partition is or will be `moved` past their replay.
fn abandons_replay(progress: &Progress, moved: Option<Offset>) -> bool {
    let mut checkpoints = progress.decode_marks().checkpoints.into_iter().flatten();
    checkpoints.any(|it| it.abandons_replay(progress.next, moved.unwrap_or(progress.next)))
}
