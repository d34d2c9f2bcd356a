//! Tracks a topic's partition count, which can grow without notice.

use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use procession_core::{Error, LogInfo};

use crate::append::Line;
use crate::cluster::{Inquiry, count_partitions};
use crate::config::KafkaOptions;
use crate::read::Reader;
use crate::support::errors::error;
use crate::support::{lock, spawn, time_left};

/// A topic's current [`LogInfo`], and the clients that must learn of new partitions first.
pub(super) struct Known {
    pub(super) options: KafkaOptions,
    pub(super) inquiry: Arc<Inquiry>,
    pub(super) info: Mutex<Arc<LogInfo>>,
    pub(super) reader: Reader,
    pub(super) line: Arc<Line>,
    /// Held by the background refresh, so that only one runs.
    pub(super) looking: Mutex<()>,
}

impl Known {
    pub(super) fn info(&self) -> Arc<LogInfo> {
        Arc::clone(&lock(&self.info))
    }

    /// Fetches the partition count from the brokers. Blocks.
    pub(super) fn refresh(&self) -> Result<Arc<LogInfo>, Error> {
        let deadline = Instant::now() + self.options.connect_within;
        let partitions = count_partitions(&self.inquiry, &self.options.topic, deadline, false)?;
        if partitions <= self.info().partitions {
            return Ok(self.info());
        }
        // Publish new partitions only after the producer and the reader can use them.
        let left = time_left(deadline);
        let operation = || format!("refresh the partitions of log \"{}\"", self.options.topic);
        self.line.learn(left).map_err(|cause| error(operation(), cause))?;
        self.reader.widen(partitions.get() as usize);
        let mut info = lock(&self.info);
        let known = &mut Arc::make_mut(&mut info).partitions;
        *known = partitions.max(*known);
        Ok(Arc::clone(&info))
    }

    /// Refreshes on a background thread, unless a refresh is running. Called by the producer
    /// thread, which must not block.
    pub(super) fn refresh_aside(this: &Weak<Self>) {
        let Some(known) = this.upgrade() else { return };
        let look = move || {
            let Ok(_alone) = known.looking.try_lock() else { return };
            if let Err(error) = known.refresh() {
                tracing::warn!(target: "cannot check for new partitions: {error:?}", "{error:?}");
            }
        };
        if let Err(error) = spawn("look", look) {
            tracing::warn!(target: "procession::kafka",
                "cannot spawn a thread to check for new partitions: {error}");
        }
    }
}
