//! What a backend adds to the builders that its `subscribe` returns.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use super::ConsumerBuilder;
use crate::consumer::config::Announce;
use crate::controls::{ControlStore, ExpiringStore};
use crate::history::ClaimHistory;
use crate::log::Log;
use crate::store::OffsetStore;

/// A log's own store, and the membership that tells its operators whether a subscription runs.
pub(super) type OwnStore = (Arc<dyn OffsetStore>, Option<Announce>);
pub(super) type FindOwnStore = fn(&dyn Any) -> Option<OwnStore>;
pub(super) type SharesStore = fn(&dyn Log, &dyn Log) -> bool;
type Contains = Box<dyn Fn(&dyn Log) -> bool + Send + Sync>;

/// What a backend offers to consumers beside its [`Log`] and its [`OffsetStore`]. Every part is optional.
///
/// A backend passes it to [`ConsumerBuilder::backend`] in its `subscribe`, and builds its `subscribe_for_production` on
/// that:
///
/// ```
/// # use procession_core::*;
/// # async fn f(log: impl Log + 'static, store: impl OffsetStore + 'static, controls: impl ControlStore + 'static, parked: impl Log + 'static) -> Result<ConsumerBuilder, Error> {
/// let parts = BackendParts::new().controls(controls);
/// let builder = ConsumerBuilder::new("billing", log, store).backend(parts);
/// builder.for_production(parked).await
/// # }
/// ```
#[derive(Default)]
#[must_use]
pub struct BackendParts {
    controls: Option<Arc<dyn ControlStore>>,
    server: Option<Server>,
    shares_store: Option<SharesStore>,
    find_own_store: Option<FindOwnStore>,
    history: Option<Arc<dyn ClaimHistory>>,
    expiring_store: Option<Arc<dyn ExpiringStore>>,
}

/// The server of a subscription's sources.
pub(super) struct Server {
    /// What a message calls it.
    pub(super) kind: &'static str,
    pub(super) contains: Contains,
}

impl BackendParts {
    /// No parts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Keeps the subscription's [stored controls](crate::Handle::store_control) and handovers in `store`. Without it, a
    /// consumer needs a log for its [`controls`](ConsumerBuilder::controls).
    pub fn controls(mut self, store: impl ControlStore + 'static) -> Self {
        self.controls = Some(Arc::new(store));
        self
    }

    /// Says which logs are on the server of the source. A consumer warns of a park log elsewhere, which its other
    /// replicas may not reach. `kind` is what the warning calls the server, such as `"Kafka cluster"`.
    pub fn server(
        mut self,
        kind: &'static str,
        contains: impl Fn(&dyn Log) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.server = Some(Server { kind, contains: Box::new(contains) });
        self
    }

    /// Declares that the builder's store is the log's [own](Log::own_store), and not a [custom](ConsumerBuilder::store)
    /// one. `is_shared` says whether the source and an [added log](ConsumerBuilder::log) have the same own store.
    pub const fn own_store(mut self, is_shared: fn(&dyn Log, &dyn Log) -> bool) -> Self {
        self.shares_store = Some(is_shared);
        self
    }
}

#[cfg(feature = "_internal")]
#[doc(hidden)]
impl BackendParts {
    /// Finds the own store of an added log that does not share the source's. It gets a copy of the progress.
    pub const fn copies_progress(mut self, find: fn(&dyn Any) -> Option<OwnStore>) -> Self {
        self.find_own_store = Some(find);
        self
    }

    /// For a store and a membership that end the claims of a lost history. Replacing either undoes it.
    pub fn history(mut self, history: impl ClaimHistory + 'static) -> Self {
        self.history = Some(Arc::new(history));
        self
    }

    /// For a store that lets commits expire.
    pub fn expiring_store(mut self, store: impl ExpiringStore + 'static) -> Self {
        self.expiring_store = Some(Arc::new(store));
        self
    }
}

impl fmt::Debug for BackendParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackendParts").finish_non_exhaustive()
    }
}

/// # For backends
impl ConsumerBuilder {
    /// Adds the parts of a backend. Call it in the backend's `subscribe`, after [`membership`](Self::membership) and
    /// [`transactions`](Self::transactions). A later call replaces only the parts that it has.
    pub fn backend(mut self, parts: BackendParts) -> Self {
        self.has_own_store |= parts.shares_store.is_some();
        self.shares_store = parts.shares_store.unwrap_or(self.shares_store);
        self.find_own = parts.find_own_store.or(self.find_own);
        self.server = parts.server.or(self.server);
        self.options.controls = parts.controls.or(self.options.controls);
        self.options.history = parts.history.or(self.options.history);
        self.options.expiring_store = parts.expiring_store.or(self.options.expiring_store);
        self
    }
}
