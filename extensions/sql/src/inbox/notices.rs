//! Reports records that already had a mark and may not be meant as duplicates, once per claim.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use procession_core::{Epoch, Handle, Offset, PartitionId, Turn};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Notice {
    /// The record itself was applied before, and is skipped.
    Replay,
    /// Another record was applied at this offset, and this one is applied too.
    OffsetReused,
}

#[derive(Default)]
pub(super) struct Notices {
    /// `None` in a worker process, which can only log.
    handle: Option<Handle>,
    reported: Mutex<HashMap<(PartitionId, Notice), Epoch>>,
}

impl Notices {
    pub(super) fn of_consumer(handle: Handle) -> Self {
        Self { handle: Some(handle), reported: Mutex::default() }
    }

    pub(super) fn report(&self, subscription: &str, turn: &Turn, notice: Notice, offset: Offset) {
        let (partition, epoch) = (turn.partition(), turn.epoch());
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.insert((partition, notice), epoch) == Some(epoch) {
            return;
        }
        drop(reported);
        let text = match (notice, &self.handle) {
            (Notice::Replay, Some(it)) => {
                return it.extension().warn_replay_skipped(partition, offset);
            }
            (Notice::Replay, None) => {
                "is skipped, because it was applied before; to apply records again, use `Inbox::seek`"
            }
            (Notice::OffsetReused, _) => {
                "is applied although the inbox has applied another record at that offset; the log was restored or \
                 truncated, and the database keeps the effects of the records that it lost"
            }
        };
        tracing::warn!(target: "procession::sql", subscription, "partition {partition}: offset {offset} {text}");
    }
}
