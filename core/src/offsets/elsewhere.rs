//! Notes in a log's own store that a subscription keeps its progress in another one.
//!
//! A note holds the progress that the own store had for the partition. Any change of that progress makes the note
//! void. Its key has another log id, so retention and status do not see it.
//!
//! A durable store leaves a second note, because only its progress would be lost by a return to the own store.

use super::SubscriptionOffsets;
use crate::Error;
use crate::store::{Commit, Committed, Key, OffsetStore};
use crate::types::{Epoch, LogUuid, Offset, Partition, Progress};

/// The content of a note if the own store has no progress.
const ABSENT: Offset = Offset::new(u64::MAX);

impl SubscriptionOffsets {
    /// Whether the subscription has moved to a custom store, and has not run with the log's own since. That remains
    /// so when its progress in the log is deleted. For the removal of a subscription.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn has_custom_store(&self) -> Result<bool, Error> {
        let access = &self.0;
        if !access.is_own_store {
            return Ok(false);
        }
        let partitions = (0..access.log.readable_partitions().get()).map(Partition::new);
        let keys: Vec<_> = partitions.map(|partition| access.key(partition)).collect();
        let note_keys: Vec<_> = keys.iter().map(note_of).collect();
        let notes = access.store.read_many(&note_keys).await?;
        let own = access.store.read_many(&keys).await?;
        let is_unused = |(note, own): (&Option<Progress>, &Option<Progress>)| {
            note.is_none() || own.is_none() || note == own
        };
        Ok(notes.iter().any(Option::is_some) && notes.iter().zip(&own).all(is_unused))
    }
}

/// Notes that a consumer has claimed `key` in another store, while `own` had the progress `unused`.
pub(crate) async fn note_elsewhere(
    own: &dyn OffsetStore,
    key: &Key,
    unused: Option<Progress>,
    is_durable: bool,
) -> Result<(), Error> {
    let progress = content(unused);
    write(own, &note_of(key), &progress).await?;
    if is_durable {
        write(own, &durable_note_of(key), &progress).await?;
    }
    Ok(())
}

async fn write(own: &dyn OffsetStore, key: &Key, progress: &Progress) -> Result<(), Error> {
    if own.read(key).await?.as_ref() != Some(progress)
        && let Some((epoch, stored)) = own.claim(key, Epoch::FIRST, Some(progress.next)).await?
        && stored != *progress
        && let Some(Committed::Unknown(error)) =
            own.commit(&[Commit { key, epoch, progress }]).await?.pop()
    {
        return Err(error);
    }
    Ok(())
}

/// Whether the last consumer of these partitions used another store than `own`.
pub(super) async fn is_elsewhere(own: &dyn OffsetStore, keys: &[Key]) -> Result<bool, Error> {
    let notes = own.read_many(&Vec::from_iter(keys.iter().map(note_of))).await?;
    if notes.iter().all(Option::is_none) {
        return Ok(false);
    }
    let mut pairs = notes.into_iter().zip(own.read_many(keys).await?);
    Ok(pairs.all(|(note, progress)| note.is_none_or(|note| note == content(progress))))
}

/// Whether a durable store has had the progress of this partition since it last changed in `own`.
pub(crate) async fn has_moved(own: &dyn OffsetStore, key: &Key) -> Result<bool, Error> {
    let Some(noted) = own.read(&durable_note_of(key)).await? else { return Ok(false) };
    Ok(noted == content(own.read(key).await?))
}

fn durable_note_of(key: &Key) -> Key {
    Key { subscription: format!("{} (moved)", key.subscription).into(), ..note_of(key) }
}

fn note_of(key: &Key) -> Key {
    let subscription = format!("{} (custom store)", key.subscription).into();
    Key { subscription, log: LogUuid::from_u128(!key.log.as_u128()), partition: key.partition }
}

fn content(unused: Option<Progress>) -> Progress {
    unused.unwrap_or_else(|| Progress::at(ABSENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_and_the_content_of_a_note_are_stable() {
        let key = |name: &str, log| Key {
            subscription: name.into(),
            log: LogUuid::from_u128(log),
            partition: Partition::new(3),
        };
        assert_eq!(note_of(&key("s", 1)), key("s (custom store)", u128::MAX - 1));
        let stored = Progress::from_bytes(&content(None).to_bytes()).unwrap();
        assert_eq!(stored, Progress::at(Offset::new(u64::MAX)));
    }
}
