//! Tracks a topic's partition count, which can grow without notice.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use procession_core::{Error, LogInfo, LogUuid, PartitionId};

use crate::append::SharedProducer;
use crate::cluster::{MetadataClient, count_partitions};
use crate::config::KafkaOptions;
use crate::group::RefreshCounts;
use crate::read::Reader;
use crate::support::errors::error;
use crate::support::{lock, spawn, time_left};

/// A topic's current [`LogInfo`], and the clients that must learn of new partitions first.
pub(super) struct TopicState {
    pub(super) options: KafkaOptions,
    pub(super) metadata_client: Arc<MetadataClient>,
    pub(super) info: Mutex<Arc<LogInfo>>,
    pub(super) reader: Reader,
    /// Queries high watermarks, for lag and the survey after a growth. The ends of `reader` stop at an open transaction.
    pub(super) watermarks: Reader,
    pub(super) producer: Arc<SharedProducer>,
    /// Held by the background refresh, so that only one runs.
    pub(super) refreshing: Mutex<()>,
    /// The current identity of each source that dead letters in this topic name without a topic id.
    pub(super) origins: Mutex<HashMap<LogUuid, LogUuid>>,
}

impl TopicState {
    pub(super) fn info(&self) -> Arc<LogInfo> {
        Arc::clone(&lock(&self.info))
    }

    /// Fetches the partition count from the brokers. Blocks.
    pub(super) fn refresh(&self) -> Result<Arc<LogInfo>, Error> {
        let deadline = Instant::now() + self.options.connect_within;
        let partitions =
            count_partitions(&self.metadata_client, &self.options.topic, deadline, false)?;
        if partitions <= self.info().partitions {
            return Ok(self.info());
        }
        // Publish new partitions only after the producer and the reader can use them.
        let left = time_left(deadline);
        let operation = || format!("refresh the partitions of log \"{}\"", self.options.topic);
        self.producer.refresh_metadata(left).map_err(|cause| error(operation(), cause))?;
        self.reader.add_partitions(partitions.get() as usize);
        self.watermarks.add_partitions(partitions.get() as usize);
        self.producer.add_partitions(partitions);
        let mut info = lock(&self.info);
        let count = &mut Arc::make_mut(&mut info).partitions;
        *count = partitions.max(*count);
        Ok(Arc::clone(&info))
    }

    /// [`refresh`](Self::refresh), for the reader thread.
    pub(super) fn refresher(self: &Arc<Self>) -> impl Fn() -> Result<Arc<LogInfo>, Error> + use<> {
        let state = Arc::clone(self);
        move || state.refresh()
    }

    /// For a member of these topics, by log id. Its own client finds added partitions, but does not tell the logs.
    pub(super) fn refresh_for_member(topics: Vec<Weak<Self>>) -> RefreshCounts {
        Box::new(move |owned| {
            for (log, topic) in (0..).zip(&topics) {
                let Some(state) = topic.upgrade() else { continue };
                let count = state.info().partitions.get();
                let is_new = |it: &PartitionId| it.log.get() == log && it.partition.get() >= count;
                if owned.iter().any(is_new) {
                    Self::refresh_in_background(topic);
                }
            }
        })
    }

    /// Refreshes on a background thread, unless a refresh is running. Called by the producer
    /// thread and the poll thread, which must not block.
    pub(super) fn refresh_in_background(this: &Weak<Self>) {
        let Some(state) = this.upgrade() else { return };
        let refresh = move || {
            let Ok(_alone) = state.refreshing.try_lock() else { return };
            if let Err(error) = state.refresh() {
                tracing::warn!(target: "procession::kafka", "cannot check for new partitions: {error:?}");
            }
        };
        if let Err(error) = spawn("look", refresh) {
            tracing::warn!(target: "procession::kafka",
                "cannot spawn a thread to check for new partitions: {error}");
        }
    }
}
