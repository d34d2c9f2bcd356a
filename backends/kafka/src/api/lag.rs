//! The lag of a subscription.

use procession_core::{Error, Log, Offset, Position, Progress};

use super::log::KafkaLog;

impl KafkaLog {
    /// Returns the lag of `subscription` in each partition, indexed by partition number.
    ///
    /// The lag is the number of offsets between the committed progress and the end of the
    /// partition, minus the finished ranges above the committed offset. A partition without
    /// progress counts from its first record. Compaction and transactions leave gaps, so there may
    /// be fewer records than offsets; the lag still reaches zero. Records in and behind an open
    /// transaction count, although they cannot be read yet.
    ///
    /// While a partition has [isolated](procession_core::Progress::isolated) groups, its lag is an
    /// upper bound: it counts every offset from the lowest cursor, whichever group it belongs to.
    ///
    /// This queries the brokers and does not join the consumer group.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// A retryable error if the brokers do not respond,
    /// [`Denied`](procession_core::ErrorKind::Denied) without the Describe permission on the topic
    /// and the group, and [`Config`](procession_core::ErrorKind::Config) for an invalid
    /// subscription name.
    pub async fn lag(&self, subscription: &str) -> Result<Vec<u64>, Error> {
        // Read progress first: concurrent commits then overstate the lag, and never understate it.
        let progress = self.store().progress(subscription).await?;
        let earliest = self.ends(Position::Earliest).await?;
        let ends = self.high_watermarks().await?;
        let of_partition = |(partition, end): (usize, &Offset)| {
            let earliest = earliest.get(partition).copied().unwrap_or_default();
            let committed = progress.get(partition).and_then(Option::as_ref);
            unfinished(committed, earliest, *end)
        };
        Ok(ends.iter().enumerate().map(of_partition).collect())
    }
}

/// The number of unfinished offsets from `earliest` to `end`.
fn unfinished(progress: Option<&Progress>, earliest: Offset, end: Offset) -> u64 {
    progress.map_or_else(|| Progress::default().lag(earliest, end), |it| it.lag(earliest, end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use procession_core::Ranges;

    #[test]
    fn finished_and_deleted_offsets_are_not_lag() {
        let at = Offset::new;
        let mut done = Ranges::default();
        done.push(at(12), at(15));
        done.push(at(18), at(25));
        let progress = Progress::with_done(at(10), done);
        assert_eq!(unfinished(None, at(3), at(20)), 17);
        assert_eq!(unfinished(Some(&progress), at(3), at(30)), 20 - 3 - 7);
        // Retention has deleted the committed offset and part of a finished range.
        assert_eq!(unfinished(Some(&progress), at(13), at(30)), 17 - 2 - 7);
        assert_eq!(unfinished(Some(&progress), at(26), at(30)), 4);
        // A recreated topic ends below the progress.
        assert_eq!(unfinished(Some(&progress), at(0), at(14)), 4 - 2);
        assert_eq!(unfinished(Some(&progress), at(0), at(5)), 0);
    }

    #[test]
    fn every_offset_above_a_cursor_is_lag() {
        let progress = crate::offsets::tests::isolated();
        assert_eq!(unfinished(Some(&progress), Offset::ZERO, Offset::new(200)), 190);
    }
}
