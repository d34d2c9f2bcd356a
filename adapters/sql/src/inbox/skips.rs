//! Reports skipped records that may not be meant as duplicates, once per claim.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use procession_core::{Epoch, Handle, Offset, PartitionId, Turn};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Skip {
    /// The record itself was applied before.
    Replay,
}

#[derive(Default)]
pub(super) struct Skips {
    /// `None` in a worker process, which can only log.
    handle: Option<Handle>,
    reported: Mutex<HashMap<(PartitionId, Skip), Epoch>>,
}

impl Skips {
    pub(super) fn of_consumer(handle: Handle) -> Self {
        Self { handle: Some(handle), reported: Mutex::default() }
    }

    pub(super) fn report(&self, subscription: &str, turn: &Turn, skip: Skip, offset: Offset) {
        let (partition, epoch) = (turn.partition(), turn.epoch());
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.insert((partition, skip), epoch) == Some(epoch) {
            return;
        }
        drop(reported);
        match (&self.handle, skip) {
            (Some(handle), Skip::Replay) => handle.warn_replay_skipped(partition, offset),
            (None, _) => {
                let why = match skip {
                    Skip::Replay => {
                        "it was applied before; to apply records again, use `Inbox::seek`"
                    }
                };
                tracing::warn!(target: "procession::sql", subscription, "partition {partition}: the inbox skips offset {offset}, because {why}");
            }
        }
    }
}
