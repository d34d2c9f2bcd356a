//! Turns a builder into a consumer, and runs it.

use std::future::Future;
use std::sync::Arc;

use super::ConsumerBuilder;
use super::copies::CopyingStore;
use super::external::ExternalStore;
use crate::Error;
use crate::Remedy;
use crate::consumer::api::consumer::Consumer;
use crate::consumer::api::stream::Deliveries;
use crate::consumer::config::{Options, Policy, limit_records};
use crate::consumer::engine::Engine;
use crate::consumer::report::Summary;
use crate::consumer::state::Executor;
use crate::executor::{Chains, ChainsOptions, Order, Turn};
use crate::failure::BoxError;
use crate::log::Log;
use crate::membership::name::default_name;
use crate::runtime::Bare;
use crate::types::AbsentKey;

/// # Building and running
impl ConsumerBuilder {
    /// Shuts the consumer down cleanly when `signal` resolves, as [`Handle::request_shutdown`](crate::Handle::request_shutdown)
    /// does. Running turns get [`drain_within`](Self::drain_within) to finish. The consumer then commits and leaves, and
    /// `run` returns or the stream ends.
    ///
    /// For SIGTERM and Ctrl-C, pass `procession::shutdown_signal()`, which needs the feature `signal`. Any other future
    /// works too, such as `token.cancelled_owned()` of a `CancellationToken`. With several calls, the first future that
    /// resolves counts.
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn bill(_: Turn) -> Result<(), BoxError> { Ok(()) }
    /// # async fn f(builder: ConsumerBuilder, stop: futures::channel::oneshot::Receiver<()>) -> Result<(), Error> {
    /// builder.shutdown_on(async { _ = stop.await }).run(bill).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The future is polled with the consumer's own, and dropped when the consumer stops.
    pub fn shutdown_on(mut self, signal: impl Future<Output = ()> + Send + 'static) -> Self {
        self.shutdown_triggers.add(Box::pin(signal));
        self
    }

    /// Validates the settings and builds the consumer. It joins the subscription when it is run.
    ///
    /// # Errors
    /// [`Config`](crate::ErrorKind::Config) if a setting is invalid or conflicts with another.
    pub fn build(mut self) -> Result<Consumer, Error> {
        self.resolve_following()?;
        self.resolve_production();
        self.options.check(&self.subscription)?;
        self.check_custom_executor()?;
        let needs_groups = self.options.tenant.is_some() || self.options.keeps_newest;
        if needs_groups && (self.executor.is_some() || self.options.order != Order::PerGroup) {
            return Err(self
                .options
                .refusal(
                    &self.subscription.name,
                    "tenants and `keep_newest` require the default executor and",
                )
                .with_remedy(Remedy::OrderPerKey));
        }
        if self.options.keeps_newest && self.options.has_inbox {
            return Err(self.options.refusal(
                &self.subscription.name,
                "`keep_newest` cannot be used with an inbox, which would apply a repeat of an outdated event after \
                 the newer one; a handler that overwrites a state needs no inbox",
            ));
        }
        let bytes_max = self.options.progress_bytes_max;
        self.options.progress_bytes_max = bytes_max.filter(|max| *max < usize::MAX);
        self.check_outputs()?;
        self.warn_of_own_logs();
        self.resolve_controls()?;
        self.resolve_slow_turns()?;
        self.resolve_overflow()?;
        if self.executor.is_none() {
            self.options.budget = limit_records(self.options.budget);
        }
        self.divide_budget();
        if self.executor.is_some() || self.options.order != Order::PerGroup {
            self.options.isolated_groups_max = 0;
        }
        let executor = self.executor.take().map_or_else(|| self.chains(), Executor::Custom);
        let holds_groups = |policy: &Policy| policy.log().is_some_and(|(kind, _)| kind.holds());
        self.subscription.holds_keys = self.options.policies.each().any(holds_groups);
        if executor.ordering() == Order::Unordered && self.subscription.holds_keys {
            return Err(self.options.refusal(
                &self.subscription.name,
                "`Cascade`, `Park` and `park_when_full` would lose records with an unordered \
                 executor; use `Order::PerGroup` or `Policy::DeadLetter`",
            ));
        }
        let (given, external) = (Arc::clone(&self.store), self.logs_without_progress());
        self.options.has_own_store = self.has_own_store;
        if self.has_own_store && !self.own_stores.is_empty() {
            let own = std::mem::take(&mut self.own_stores);
            self.options.guest_of = own.iter().filter_map(|(_, (_, it))| it.clone()).collect();
            let copies = own.into_iter().map(|(log, (store, _))| (log, store)).collect();
            self.store = Arc::new(CopyingStore::new(self.store, copies));
        }
        self.store = ExternalStore::wrap(
            self.store,
            &external,
            &self.own_stores,
            self.holds_retention,
            bytes_max,
        );
        self.open_transactions(&given)?;
        let Self { mut subscription, store, membership, mut options, shutdown_triggers, .. } = self;
        let member = options.member_name.get_or_insert_with(|| default_name(&subscription.name));
        subscription.member = Arc::clone(member);
        subscription.out_of_range = options.out_of_range;
        let runtime = options.runtime.clone().unwrap_or_else(|| Arc::new(Bare));
        let (logs, name) = (subscription.logs.clone(), Arc::clone(&subscription.name));
        let engine = Arc::new(Engine::new(executor, logs, store, name, runtime, options));
        Ok(Consumer::new(engine, membership, subscription, shutdown_triggers))
    }

    /// Refuses the settings that a custom executor would ignore.
    fn check_custom_executor(&self) -> Result<(), Error> {
        let (Some(executor), options) = (&self.executor, &self.options) else { return Ok(()) };
        let spreads = executor.absent_key().map(|policy| policy == AbsentKey::Spread);
        let hint = if options.shapes_chains() {
            "`order`, `batch` and `group_interval` apply only to the default executor; set them on the custom \
             executor instead"
        } else if options.budget != Options::default().budget {
            "`budget` applies only to the default executor; set it on the custom executor instead, as with \
             `SlotsOptions::budget`"
        } else if !matches!(options.isolated_groups_max, 0 | usize::MAX) {
            "`isolated_groups_max` applies only to the default executor; remove it"
        } else if matches!(
            (options.absent_key, spreads),
            (AbsentKey::Serial, Some(true)) | (AbsentKey::Spread, Some(false))
        ) {
            "`absent_key` differs from that of the custom executor; set the same value on both"
        } else {
            return Ok(());
        };
        Err(options.refusal(&self.subscription.name, hint))
    }

    /// The logs whose own stores get neither the progress nor a copy of it.
    fn logs_without_progress(&self) -> Vec<Arc<dyn Log>> {
        let logs = &self.subscription.logs;
        if !self.has_own_store {
            return logs.clone();
        }
        let has_progress = |log: &dyn Log| {
            (self.shares_store)(&*logs[0], log)
                || self.own_stores.iter().any(|(uuid, _)| *uuid == log.info().uuid)
        };
        logs.iter().skip(1).filter(|log| !has_progress(*log)).cloned().collect()
    }

    /// Builds the consumer and calls [`Consumer::run`]. To stop it, set [`shutdown_on`](Self::shutdown_on). To
    /// inspect or pause it, call [`build`](Self::build) instead and keep its [`handle`](Consumer::handle).
    ///
    /// A closure that captures a pool or a client must clone it for each turn; [`Consumer::run`] has an example.
    ///
    /// # Cancel safety
    /// As [`Consumer::run`].
    ///
    /// # Errors
    /// As [`build`](Self::build) and [`Consumer::run`].
    pub async fn run<H, F, E>(self, handler: H) -> Result<Summary, Error>
    where
        H: Fn(Turn) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<BoxError> + Send + 'static,
    {
        self.build()?.run(handler).await
    }

    /// Builds the consumer and calls [`Consumer::run_local`], whose handler may borrow and need not
    /// be `Send`.
    ///
    /// # Cancel safety
    /// As [`Consumer::run_local`].
    ///
    /// # Errors
    /// As [`build`](Self::build) and [`Consumer::run_local`].
    pub async fn run_local<H, F, E>(self, handler: H) -> Result<Summary, Error>
    where
        H: Fn(Turn) -> F,
        F: Future<Output = Result<(), E>>,
        E: Into<BoxError>,
    {
        self.build()?.run_local(handler).await
    }

    /// Builds the consumer and calls [`Consumer::run_blocking`], which runs a synchronous handler
    /// on `threads` threads.
    ///
    /// # Cancel safety
    /// As [`Consumer::run_blocking`].
    ///
    /// # Errors
    /// As [`build`](Self::build) and [`Consumer::run_blocking`].
    pub async fn run_blocking<H, E>(self, threads: usize, handler: H) -> Result<Summary, Error>
    where
        H: Fn(Turn) -> Result<(), E> + Send + Sync + 'static,
        E: Into<BoxError> + Send + 'static,
    {
        self.build()?.run_blocking(threads, handler).await
    }

    /// Builds the consumer and returns its turns as a stream; see [`Deliveries`].
    ///
    /// # Errors
    /// As [`build`](Self::build).
    pub fn stream(self) -> Result<Deliveries, Error> {
        Ok(self.build()?.stream())
    }

    fn chains(&self) -> Executor {
        let rereadable = !self.options.adds_logs
            && self.subscription.logs.iter().all(|log| log.info().rereadable);
        let mut options = ChainsOptions::new()
            .budget(self.options.budget)
            .absent_key(self.options.absent_key)
            .order(self.options.order)
            .batch(self.options.batch.0, self.options.batch.1)
            .takes_all(self.options.keeps_newest)
            .group_interval(self.options.group_interval)
            .progress_bytes_max(self.options.progress_bytes_max.unwrap_or(usize::MAX))
            .isolating(self.options.isolated_groups_max, self.options.ordering_id())
            // Other logs stream records ahead, so credit causes no read there.
            .batch_credit(rereadable)
            // On Kafka, a size limit of the progress already keeps the read-ahead short.
            .pauses_reading(rereadable || self.options.progress_bytes_max.is_none())
            .rereadable(rereadable);
        if let Some(seed) = self.options.seed {
            options = options.seed((seed, seed.rotate_left(32)));
        }
        Executor::Default(Box::new(
            Chains::new(options).with_tenants(self.options.tenant_options()),
        ))
    }
}
