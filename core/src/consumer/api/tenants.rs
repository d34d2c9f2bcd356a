//! Configures tenants, and controls them while the consumer runs.

use std::sync::Arc;

use super::builder::ConsumerBuilder;
use super::handle::Handle;
use crate::consumer::engine::Engine;
use crate::controls::Control;
use crate::executor::{TenantLimits, TenantStatus};
use crate::types::{GroupKey, TenantRule};
use crate::{Error, ErrorKind, Remedy, wording};

/// # Tenants
impl ConsumerBuilder {
    /// Assigns each ordering key to the tenant that `tenant_of` returns. Tenants share the workers equally, or as their
    /// [limits](TenantLimits) say, however many keys each has. Keys for which it returns `None`, and records without a
    /// key, belong to the tenant `""`.
    ///
    /// ```
    /// # use procession_core::*;
    /// # fn f(builder: ConsumerBuilder) -> ConsumerBuilder {
    /// // Keys look like "acme/order-7".
    /// builder
    ///     .tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
    ///     .tenant_limits(TenantLimits::new().concurrency(20))
    ///     .tenant_limits_of("acme", TenantLimits::new().turns_per_second(100))
    /// # }
    /// ```
    ///
    /// A tenant that waits for its limits, a [pause](Handle::pause_tenant) or its own
    /// [circuit breaker](crate::CircuitBreaker) uses no worker and spends no attempts. If its backlog fills a partition,
    /// it is [isolated](Self::isolated_groups_max) with one cursor, and the other tenants are read past it. Records that
    /// this leaves in the log start again at their first attempt. Kafka's commit metadata has room for about 30 isolated
    /// tenants per partition, and the default budget for 4,000 per member.
    ///
    /// For a tenant in a header or the payload, make it a part of the [`ordering_key`](Self::ordering_key).
    /// [`build`](Self::build) refuses tenants with a custom [`executor`](Self::executor) or another
    /// [`order`](Self::order).
    ///
    /// # The function
    /// It must be fast and **depend only on the key**. It runs under the consumer's lock, so it must not use a
    /// [`Handle`]. If it panics, the consumer stops with [`Config`](ErrorKind::Config), and nothing is lost.
    ///
    /// `name` (1 to 255 bytes) identifies it in stored progress; change it when the function changes. The cursors of
    /// isolated tenants are then discarded with [`Warning::IsolationDiscarded`](crate::Warning::IsolationDiscarded),
    /// and records repeat in order. To notice a change under the same name, a member that takes over a partition with
    /// cursors reads its backlog once before the first turn.
    ///
    /// # Limits
    /// - Among the isolated keys of a partition, a tenant that is paused or down counts as 2 keys, and any other as up
    ///   to 16. On Kafka, the long keys of tenants can take half of the room in the commit metadata.
    /// - The healthy keys of isolated tenants pass about 60,000 stuck keys, shared among all stuck tenants that are not
    ///   paused; those that are down get what the others leave. The health reports a tenant that has more, unless its
    ///   breaker is open.
    /// - A member applies a control that another has stored within about a second. Versions before 0.1.3 ignore stored
    ///   controls.
    pub fn tenant(
        mut self,
        name: impl Into<Arc<str>>,
        tenant_of: impl Fn(&GroupKey) -> Option<GroupKey> + Send + Sync + 'static,
    ) -> Self {
        self.options.tenant = Some(TenantRule::new(name.into(), Arc::new(tenant_of)));
        self
    }

    /// Sets the limits that each [tenant](Self::tenant) has by default. [`build`](Self::build) refuses zeros.
    pub const fn tenant_limits(mut self, limits: TenantLimits) -> Self {
        self.options.tenant_limits = limits;
        self
    }

    /// Overrides the [default limits](Self::tenant_limits) for one tenant. May be called repeatedly.
    pub fn tenant_limits_of(mut self, tenant: impl Into<GroupKey>, limits: TenantLimits) -> Self {
        self.options.tenant_overrides.insert(tenant.into(), limits);
        self
    }
}

/// # Tenants
///
/// As with the other [live controls](#live-control), these settings belong to this member and are not stored.
impl Handle {
    /// Pauses a [tenant](ConsumerBuilder::tenant), including its redrives. Returns whether it was running.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if the consumer has no tenants, and [`Closed`](ErrorKind::Closed) if it has
    /// stopped.
    pub fn pause_tenant(&self, tenant: impl Into<GroupKey>) -> Result<bool, Error> {
        self.set_tenant_paused(&tenant.into(), true)
    }

    /// Reverts [`pause_tenant`](Self::pause_tenant). Returns whether the tenant was paused.
    ///
    /// # Errors
    /// As [`pause_tenant`](Self::pause_tenant).
    pub fn resume_tenant(&self, tenant: impl Into<GroupKey>) -> Result<bool, Error> {
        self.set_tenant_paused(&tenant.into(), false)
    }

    /// Replaces the [default limits](ConsumerBuilder::tenant_limits) of tenants. No turn is cancelled.
    ///
    /// # Errors
    /// As [`pause_tenant`](Self::pause_tenant), and [`Config`](ErrorKind::Config) if a value is 0.
    pub fn set_tenant_limits(&self, limits: TenantLimits) -> Result<(), Error> {
        self.replace_limits(None, limits)
    }

    /// Replaces what is [set for one tenant](ConsumerBuilder::tenant_limits_of). With [`TenantLimits::new`], it has the
    /// defaults again.
    ///
    /// # Errors
    /// As [`set_tenant_limits`](Self::set_tenant_limits).
    pub fn set_tenant_limits_of(
        &self,
        tenant: impl Into<GroupKey>,
        limits: TenantLimits,
    ) -> Result<(), Error> {
        self.replace_limits(Some(&tenant.into()), limits)
    }

    /// Describes one tenant on this member, whether or not [`status`](Self::status) lists it. It does no I/O.
    ///
    /// Returns `None` if this member has no records of the tenant, and no pause or limits for it.
    ///
    /// # Errors
    /// As [`pause_tenant`](Self::pause_tenant).
    pub fn tenant_status(
        &self,
        tenant: impl Into<GroupKey>,
    ) -> Result<Option<TenantStatus>, Error> {
        let (engine, tenant) = (self.with_tenants("describe a tenant")?, tenant.into());
        let now = engine.runtime.now();
        Ok(engine.locked(|state| state.tenant_status(&tenant, now)))
    }

    fn replace_limits(&self, tenant: Option<&GroupKey>, limits: TenantLimits) -> Result<(), Error> {
        let operation = "change the limits of a tenant";
        if let Some(hint) = limits.refusal() {
            return Err(Error::new(ErrorKind::Config, operation).with_hint(hint));
        }
        let engine = self.with_tenants(operation)?;
        let now = engine.runtime.now();
        engine.update(|state, effects| match tenant {
            Some(it) => {
                _ = state.set_own_control(&Control::LimitTenant(it.clone(), limits), now, effects);
            }
            None => state.set_tenant_limits(None, limits, effects),
        });
        Ok(())
    }

    fn set_tenant_paused(&self, tenant: &GroupKey, paused: bool) -> Result<bool, Error> {
        let engine =
            self.with_tenants(if paused { "pause a tenant" } else { "resume a tenant" })?;
        if !paused {
            engine.request_commands();
        }
        let now = engine.runtime.now();
        let control = if paused { Control::PauseTenant } else { Control::ResumeTenant };
        let control = control(tenant.clone());
        let changed = engine.update(|state, effects| state.set_own_control(&control, now, effects));
        if changed {
            engine.notify_cancelled();
            let event = if paused { "paused" } else { "resumed" };
            tracing::info!(
                subscription = self.subscription(),
                "tenant \"{}\" {event}",
                wording::tenant(tenant)
            );
        }
        Ok(changed)
    }

    fn with_tenants(&self, operation: &'static str) -> Result<Arc<Engine>, Error> {
        let engine = self.running_engine(operation)?;
        if engine.options().tenant.is_none() {
            let hint = "the consumer has no tenants; set";
            return Err(Error::new(ErrorKind::Config, operation)
                .with_hint(hint)
                .with_remedy(Remedy::Tenants));
        }
        Ok(engine)
    }
}
