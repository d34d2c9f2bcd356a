//! Offsets that retention has deleted before a subscription committed them.

use procession::{Offset, Partition, Progress};

use crate::location::Location;
use crate::output::names::shell_word;

/// They are not part of the lag, although they stop the consumer.
#[derive(Debug, serde::Serialize)]
pub(super) struct Deleted {
    from: u64,
    /// Exclusive.
    to: u64,
    #[serde(skip)]
    pub(super) advice: String,
}

impl Deleted {
    /// Query `earliest` before the progress, or retention may have followed a newer commit.
    pub(super) fn find(
        (log, subscription, partition): (&Location, &str, Partition),
        earliest: &[Offset],
        progress: &Progress,
    ) -> Option<Self> {
        let (from, to) = (progress.next.get(), earliest.get(partition.get() as usize)?.get());
        let (log, name) = (shell_word(&log.to_string()), shell_word(subscription));
        (from < to).then(|| {
            let advice = format!(
                "Retention deleted offsets {from}..{to} before they were committed, which stops a consumer unless it \
                 sets `out_of_range`. To continue without them, run: procession seek {log} --subscription={name} \
                 --partition {partition} --to earliest"
            );
            Self { from, to, advice }
        })
    }
}
