//! What the driver of a shared handle changes: the view, and the log while this process is the primary.

use std::sync::{Arc, Mutex, OnceLock, RwLock};

use futures::channel::oneshot;
use futures::executor::block_on;
use procession_core::{Error, ErrorKind, Log};

use super::view::View;
use crate::api::log::{Backend, FileLog, Inner};
use crate::read::follow::Follower;
use crate::requests::read::ReadClient;
use crate::retention::policy::RetentionRules;
use crate::segment::checkpoint::Extent;
use crate::socket::client::Hooks;
use crate::socket::protocol::Welcome;
use crate::sync::IgnorePoison;

/// Opens the files in either role.
pub(crate) trait Opener: Send + Sync {
    /// Fails with `Locked` if another process is the primary. `previous` has the settings of the last one; the log
    /// is created only if there was none.
    fn open_primary(&self, previous: Option<Welcome>) -> Result<FileLog, Error>;

    fn retention(&self) -> RetentionRules;

    /// The options of this handle that the primary does not apply.
    fn ignored_options(&self, welcome: &Welcome) -> Vec<&'static str>;

    fn open_reader(&self, welcome: &Welcome) -> Result<(ReadClient, Follower), Error>;
}

pub(super) struct Host {
    opener: Box<dyn Opener>,
    primary: Mutex<Option<FileLog>>,
    /// The same log, without a lock and also after it has closed.
    local: OnceLock<Arc<Inner>>,
    /// Set by the first connection.
    view: OnceLock<RwLock<Arc<View>>>,
    closed: Mutex<Option<oneshot::Sender<Result<(), Error>>>>,
}

impl Host {
    /// `closed` gets the result of closing the log.
    pub(super) fn new(
        opener: Box<dyn Opener>,
        closed: oneshot::Sender<Result<(), Error>>,
    ) -> Arc<Self> {
        let (primary, local, view) = Default::default();
        Arc::new(Self { opener, primary, local, view, closed: Mutex::new(Some(closed)) })
    }

    /// Set from the takeover on.
    pub(super) fn local(&self) -> Option<&Inner> {
        self.local.get().map(|log| &**log)
    }

    pub(super) fn primary(&self) -> Option<FileLog> {
        self.primary.lock().ignore_poison().clone()
    }

    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.wait().read().ignore_poison())
    }
}

impl Hooks for Host {
    fn take_over(&self) -> Result<(), Error> {
        if self.primary().is_none() {
            let previous = self.view.get().map(|_| self.view().welcome);
            let log = self.opener.open_primary(previous)?;
            if previous.is_some() {
                tracing::info!(log = log.info().name, "this process is now the primary");
            }
            *self.primary.lock().ignore_poison() = Some(log.clone());
            if let Backend::Local(local) = log.backend() {
                self.local.get_or_init(|| Arc::clone(local));
            }
        }
        Ok(())
    }

    fn connected(&self, welcome: Welcome, primary: &str) -> Result<(), Error> {
        let previous = self.view.get().map(|_| self.view());
        let number = previous.as_ref().map_or(0, |view| view.number + 1);
        let view = Arc::new(View::start(self.opener.open_reader(&welcome)?, welcome, number)?);
        let mismatch =
            || Error::new(ErrorKind::Mismatch, "open the log").at_path(view.reader.path());
        if view.info().uuid != welcome.log
            || previous.as_ref().is_some_and(|it| it.welcome.log != welcome.log)
        {
            return Err(mismatch().with_hint(
                "the files were replaced by those of another log while it was open; restart the processes that use it",
            ));
        }
        let ignored = self.opener.ignored_options(&welcome);
        if !ignored.is_empty() {
            tracing::warn!(
                log = view.info().name,
                "{primary} is the primary and has other options, so these do not apply until it closes the log: {}; \
                 give every process the same options, or stop that one",
                ignored.join(", ")
            );
        }
        *self.view.get_or_init(|| RwLock::new(Arc::clone(&view))).write().ignore_poison() =
            Arc::clone(&view);
        // Wakes the tasks that wait in the previous view.
        previous.inspect(|it| {
            it.reader.stream().close(Error::new(ErrorKind::Closed, "wait for the log"));
        });
        Ok(())
    }

    fn synced(&self, extent: Extent) {
        self.view().reader.trust(extent);
    }

    fn ended(&self) {
        let primary = self.primary.lock().ignore_poison().take();
        let result = primary.map_or(Ok(()), |log| block_on(log.close()));
        let view = self.view();
        let operation = format!("wait for log \"{}\"", view.info().name);
        view.reader.stream().close(Error::new(ErrorKind::Closed, operation));
        if let Some(closed) = self.closed.lock().ignore_poison().take() {
            let _ = closed.send(result);
        }
    }
}
