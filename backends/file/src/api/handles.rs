//! The components of a log that is open for writing.

use std::sync::Arc;

use procession_core::{CleanupPolicy, LocalMembership};

use crate::append::appender::Appender;
use crate::disk::Clock;
use crate::maintenance::MaintenanceWorker;
use crate::read::reader::Reader;
use crate::requests::mailbox::Mailbox;
use crate::requests::maintenance::MaintenanceQueue;
use crate::requests::progress::ProgressRequest;
use crate::requests::read::ReadClient;
use crate::segment::stream::SegmentStream;

/// Only the API layer sees all components. Each worker gets the ones it needs.
#[derive(Clone, Debug)]
pub(crate) struct Handles {
    pub(crate) stream: Arc<SegmentStream>,
    pub(crate) appender: Arc<Appender>,
    pub(crate) reads: ReadClient,
    pub(crate) progress: Arc<Mailbox<ProgressRequest>>,
    pub(crate) maintenance: Arc<MaintenanceQueue>,
    pub(crate) membership: LocalMembership,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Handles {
    pub(crate) fn reader(&self) -> Reader {
        let appender = Arc::clone(&self.appender);
        let last_offset = move |hash, partition, key: &[u8]| {
            appender.with_groups(|groups| groups.last(hash, partition, key))
        };
        Reader::new(&self.reads, Some(Box::new(last_offset)))
    }

    pub(crate) fn maintenance_worker(&self) -> MaintenanceWorker {
        let Self { stream, appender, maintenance, progress, clock, .. } = self.clone();
        MaintenanceWorker::new(stream, appender, maintenance, progress, clock)
    }

    pub(super) fn cleanup_policy(&self) -> CleanupPolicy {
        self.maintenance.rules().cleanup_policy()
    }

    /// Makes every worker finish its queued work and stop.
    pub(super) fn close(&self) {
        self.appender.close();
        self.progress.close();
        self.reads.mailbox().close();
        self.maintenance.close();
    }
}
