//! The production call, so that a test runs its handler with the settings of the service.

use std::sync::Arc;

use procession_core::production::{Role, Setup};
use procession_core::{ConsumerBuilder, Error};

use super::MemoryLog;

impl MemoryLog {
    /// Like [`subscribe`](Self::subscribe), with the settings that `subscribe_for_production` has on the other logs.
    /// Later calls on the builder override them.
    ///
    /// A failing record is retried for 10 minutes, and then its key is parked in the [`park_log`](Self::park_log). To
    /// pass that time at once, set a [`runtime`](ConsumerBuilder::runtime) whose clock is paused.
    /// Parked keys and stored controls last as long as this log, so a second call tests a restart.
    ///
    /// # Cancel safety
    /// Cancel safe: the call can be repeated.
    ///
    /// # Errors
    /// [`Config`](procession_core::ErrorKind::Config) if no consumer accepts the name, or the park log holds other records.
    pub async fn subscribe_for_production(
        &self,
        name: impl Into<Arc<str>>,
    ) -> Result<ConsumerBuilder, Error> {
        let name = Arc::clone(Setup::new(name)?.subscription());
        let controls = self.own_log(Role::Controls, &name);
        let parked = self.park_log(&name);
        self.subscribe(name).controls(controls).for_production(parked).await
    }

    /// The park log that [`subscribe_for_production`](Self::subscribe_for_production) uses for this subscription. Pass
    /// it to [`Letters::new`](procession_core::Letters::new) to list or redrive the parked keys.
    #[must_use]
    pub fn park_log(&self, subscription: &str) -> Self {
        self.own_log(Role::Parked, subscription)
    }

    fn own_log(&self, role: Role, subscription: &str) -> Self {
        self.open_sibling(&role.log_name(subscription), 1, |_| {})
    }
}
