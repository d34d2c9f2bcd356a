//! The callbacks for claims.

use std::sync::Arc;

use futures::{FutureExt, TryFutureExt};

use super::ConsumerBuilder;
use crate::consumer::report::ClaimEnd;
use crate::failure::BoxError;
use crate::types::Claim;

/// # State per partition
impl ConsumerBuilder {
    /// Sets an async callback that loads the state of a partition. It runs for each claim, once the previous owner is
    /// fenced and before the first turn. Other partitions run meanwhile, and the health says
    /// [`Restoring`](crate::HealthProblem::Restoring).
    ///
    /// Whenever finished records run again, as after a seek or a failed commit, they do so under a new claim. So keep the
    /// state by [`Claim`], look it up with [`Turn::claim`](crate::Turn::claim), and drop it in
    /// [`on_claim_end`](Self::on_claim_end). A turn that fails is retried under the same claim, so change the state
    /// only after the last step that can fail.
    ///
    /// ```
    /// # use procession_core::*;
    /// # use std::collections::HashMap;
    /// # use std::sync::{Arc, Mutex};
    /// # async fn load(_: PartitionId) -> std::io::Result<HashMap<GroupKey, u64>> { Ok(HashMap::new()) }
    /// # fn f(builder: ConsumerBuilder) -> ConsumerBuilder {
    /// let totals: Arc<Mutex<HashMap<Claim, HashMap<GroupKey, u64>>>> = Arc::default();
    /// let ended = Arc::clone(&totals);
    /// builder
    ///     .on_claim(move |claim| {
    ///         let totals = Arc::clone(&totals);
    ///         async move {
    ///             let loaded = load(claim.partition).await?;
    ///             totals.lock().expect("not poisoned").insert(claim, loaded);
    ///             Ok::<_, BoxError>(())
    ///         }
    ///     })
    ///     .on_claim_end(move |claim, _| drop(ended.lock().expect("not poisoned").remove(&claim)))
    /// # }
    /// ```
    ///
    /// The callbacks of several partitions run concurrently, in the consumer's own task, and must not block it. There is
    /// no time limit.
    ///
    /// # Errors
    /// After an error, the callback is called again each second, with [`ClaimWaits`](crate::Warning::ClaimWaits). The
    /// consumer stops after a panic, a [permanent](crate::Failure::permanent) or corrupt failure, or an
    /// [`Error`](crate::Error) that is not retryable.
    ///
    /// # Cancel safety
    /// The future is dropped if the partition is revoked, or the consumer stops.
    ///
    /// # Limits
    /// - [`build`](Self::build) refuses it with [`hand_over_after`](Self::hand_over_after).
    /// - After a [resize](crate::Log::resize), a partition is claimed again whenever a key that has moved needs newer
    ///   state. So the callback must load every key that the partition may get. Dead letters that a moved key has
    ///   passed cannot be redriven.
    /// - When a Kafka topic has gained partitions, the consumer stops with [`Config`](crate::ErrorKind::Config), unless
    ///   it has [`allow_split_groups`](Self::allow_split_groups).
    pub fn on_claim<F, E>(mut self, hook: impl Fn(Claim) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<BoxError> + 'static,
    {
        let hook = move |claim| hook(claim).map_err(Into::into).boxed();
        self.options.hooks.restore = Some(Arc::new(hook));
        self
    }

    /// Sets a callback for the end of each claim, which says whether the claim was handed over or lost. It returns before
    /// this member starts the next claim of that partition, so it precedes every repeat of a finished record.
    ///
    /// It runs when [`on_revoked`](Self::on_revoked) does, and must not block for long either. It is also called for a
    /// claim that ends during [`on_claim`](Self::on_claim), or before its first turn. Not called if the consumer is
    /// dropped.
    pub fn on_claim_end(mut self, hook: impl Fn(Claim, ClaimEnd) + Send + Sync + 'static) -> Self {
        self.options.hooks.claim_end = Some(Arc::new(hook));
        self
    }

    /// Sets a callback for new claims. It runs before their first turn, so it can fill a
    /// per-partition cache. To await in it, use [`on_claim`](Self::on_claim).
    ///
    /// It may run on any thread and must not block for long. Calls never overlap and are ordered
    /// with [`on_revoked`](Self::on_revoked). A panic stops the consumer with an
    /// [`Unknown`](crate::ErrorKind::Unknown) error.
    ///
    /// ```
    /// # use procession_core::*;
    /// # use std::collections::HashMap;
    /// # use std::sync::{Arc, Mutex};
    /// # fn f(builder: ConsumerBuilder) -> ConsumerBuilder {
    /// // Per-group state that is dropped when its partition is revoked.
    /// let cache: Arc<Mutex<HashMap<PartitionId, HashMap<GroupKey, u64>>>> = Arc::default();
    /// let (fill, empty) = (Arc::clone(&cache), cache);
    /// builder
    ///     .on_assigned(move |claims| {
    ///         let mut cache = fill.lock().expect("not poisoned");
    ///         cache.extend(claims.iter().map(|claim| (claim.partition, HashMap::new())));
    ///     })
    ///     .on_revoked(move |claims| {
    ///         let mut cache = empty.lock().expect("not poisoned");
    ///         for claim in claims {
    ///             cache.remove(&claim.partition);
    ///         }
    ///     })
    /// # }
    /// ```
    pub fn on_assigned(mut self, hook: impl Fn(&[Claim]) + Send + Sync + 'static) -> Self {
        self.options.hooks.assigned = Some(Arc::new(hook));
        self
    }

    /// Sets a callback for claims that end. After a planned handoff, it runs once the turns have
    /// ended and the progress is committed, before another member gets the partitions. If a
    /// partition was lost without a drain, its turns may still be running. Not called if the
    /// consumer is dropped.
    pub fn on_revoked(mut self, hook: impl Fn(&[Claim]) + Send + Sync + 'static) -> Self {
        self.options.hooks.revoked = Some(Arc::new(hook));
        self
    }
}
