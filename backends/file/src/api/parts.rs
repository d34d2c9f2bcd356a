//! A recovered log whose workers have not started, and the threads that run them.

use std::sync::Arc;

use futures::channel::oneshot;
use procession_core::Error;

use super::handles::Handles;
use super::log::{FileLog, WorkerGuard};
use crate::append::shared_writer::SharedWriter;
use crate::append::writer::Writer;
use crate::disk::DiskFile;
use crate::errors::spawn_failed;
use crate::progress::ProgressWriter;
use crate::recovery::report::RecoveryReport;
use crate::socket::{Listener, Server, Service};
use crate::worker::spawn;

#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) handles: Handles,
    pub(crate) report: RecoveryReport,
    /// Dropped before the lock.
    pub(crate) listener: Option<Arc<Listener>>,
    pub(crate) lock: Arc<dyn DiskFile>,
    pub(crate) writer: Writer,
    pub(crate) progress_writer: ProgressWriter,
}

impl Parts {
    pub(super) fn start(self) -> Result<FileLog, Error> {
        let Self { handles, report, listener, lock, writer, progress_writer } = self;
        let (on_stop, stopped) = oneshot::channel();
        let guard: Arc<WorkerGuard> = Arc::new((listener.clone(), lock, on_stop));
        let server = listener.and_then(|listener| {
            let Handles { stream, appender, progress, maintenance, membership, .. } =
                handles.clone();
            let service = Service::new(stream, appender, progress, maintenance, membership);
            Server::start(listener, service, Arc::clone(&guard))
        });
        let (writer, writer_handle) = SharedWriter::new(writer);
        let spawned = [
            spawn("write", writer, Arc::clone(&guard)),
            spawn("read", handles.reader(), Arc::clone(&guard)),
            spawn("keep", handles.maintenance_worker(), Arc::clone(&guard)),
            spawn("progress", progress_writer, guard),
        ];
        let mut failed = None;
        let threads = spawned.into_iter().filter_map(|t| t.map_err(|e| failed = Some(e)).ok());
        let log = FileLog::new(handles, writer_handle, report, threads.collect(), server, stopped);
        match failed {
            // Dropping the log stops the threads that did start.
            Some(e) => Err(spawn_failed("open the log", log.path(), e)),
            None => Ok(log),
        }
    }
}
