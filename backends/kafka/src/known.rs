//! Tracks a topic's partition count, which can grow without notice.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread;
use std::time::Instant;

use procession_core::{Error, LogInfo};

use crate::KafkaOptions;
use crate::append::Line;
use crate::errors::error;
use crate::inquiry::Inquiry;
use crate::read::Reader;
use crate::topic::count_partitions;

/// A topic's current [`LogInfo`], and the clients that must learn of new partitions first.
pub(crate) struct Known {
    pub(crate) options: KafkaOptions,
    pub(crate) inquiry: Arc<Inquiry>,
    pub(crate) info: Mutex<Arc<LogInfo>>,
    pub(crate) reader: Reader,
    pub(crate) line: Arc<Line>,
    /// Held by the background refresh, so that only one runs.
    pub(crate) looking: Mutex<()>,
}

impl Known {
    pub(crate) fn info(&self) -> Arc<LogInfo> {
        Arc::clone(&self.info.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Fetches the partition count from the brokers. Blocks.
    pub(crate) fn refresh(&self) -> Result<Arc<LogInfo>, Error> {
        let deadline = Instant::now() + self.options.connect_within;
        let partitions = count_partitions(&self.inquiry, &self.options.topic, deadline, false)?;
        if partitions <= self.info().partitions {
            return Ok(self.info());
        }
        // Publish new partitions only after the producer and the reader can use them.
        let left = deadline.saturating_duration_since(Instant::now());
        let operation = || format!("refresh the partitions of log \"{}\"", self.options.topic);
        self.line.learn(left).map_err(|cause| error(operation(), cause))?;
        self.reader.widen(partitions.get() as usize);
        let mut info = self.info.lock().unwrap_or_else(PoisonError::into_inner);
        let known = &mut Arc::make_mut(&mut info).partitions;
        *known = partitions.max(*known);
        Ok(Arc::clone(&info))
    }

    /// Refreshes on a background thread, unless a refresh is running. Called by the producer
    /// thread, which must not block.
    pub(crate) fn refresh_aside(this: &Weak<Self>) {
        let Some(known) = this.upgrade() else { return };
        let look = move || {
            let Ok(_alone) = known.looking.try_lock() else { return };
            if let Err(error) = known.refresh() {
                tracing::warn!(target: "cannot check for new partitions: {error:?}", "{error:?}");
            }
        };
        let thread = thread::Builder::new().name("procession-kafka-look".to_owned());
        if let Err(error) = thread.spawn(look) {
            tracing::warn!(target: "procession::kafka",
                "cannot spawn a thread to check for new partitions: {error}");
        }
    }
}
