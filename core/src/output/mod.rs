//! Outputs: records that a turn emits, and that are sent only if it succeeds.

mod emitter;
mod event_id;

pub(crate) use emitter::{Buffered, Emitter, Source, Targets, not_declared};

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;

use crate::log::Log;
use crate::store::{Commit, Committed};
use crate::types::{Partition, Record};

/// A log that turns [emit](crate::Turn::emit) records to. Cheap to clone.
///
/// ```
/// # use procession_core::*;
/// # async fn f(orders: ConsumerBuilder, shipments: std::sync::Arc<dyn Log>) -> Result<(), Error> {
/// let shipments = Output::new(shipments);
/// orders
///     .output(&shipments)
///     .run_local(async |turn| turn.emit(&shipments, Record::new("order-7", "ship")))
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Output {
    pub(crate) log: Arc<dyn Log>,
}

impl Output {
    /// Creates an output. Each consumer that emits to it must [declare](crate::ConsumerBuilder::output) it.
    #[must_use]
    pub fn new(log: impl Log + 'static) -> Self {
        Self { log: Arc::new(log) }
    }
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Output").field(&self.log.info().name).finish()
    }
}

/// A record that a [`TransactionalStore`] must write with a commit.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Emitted {
    /// Its log, as an index into those that [`transactions`](crate::ConsumerBuilder::transactions) was given.
    pub log: usize,
    /// Its partition, as for [`Log::append`].
    pub partition: Partition,
    /// The record, which may have no key.
    pub record: Record,
}

impl Emitted {
    /// Creates the value, for tests of a store.
    #[must_use]
    pub const fn new(log: usize, partition: Partition, record: Record) -> Self {
        Self { log, partition, record }
    }
}

/// Commits progress and outputs atomically, for [`exactly_once`](crate::ConsumerBuilder::exactly_once). A backend
/// offers it through [`ConsumerBuilder::transactions`](crate::ConsumerBuilder::transactions).
///
/// It replaces [`OffsetStore::commit`](crate::OffsetStore::commit), except for a seek or a skip. Claims still go to the
/// offset store.
///
/// # For implementors
/// | Result | The store promises | The consumer |
/// |---|---|---|
/// | [`Done`](Committed::Done) | The progress and the outputs are durable | Continues |
/// | [`Aborted`](Committed::Aborted) | Neither will ever be visible | Sends the outputs with its next commit; stops unless the error is transient |
/// | [`Refused`](Committed::Refused) | The same | Claims the partition again, and fails the records that emit those outputs |
/// | [`Fenced`](Committed::Fenced) | The same | Gives up the partition |
/// | [`Unknown`](Committed::Unknown) | Both or neither are stored, and the next claim of the key returns the final state | Claims the partition again, and never sends these outputs twice; stops unless the error is transient |
///
/// Progress may be unchanged although there are outputs, as in a redrive. Check its epoch all the same.
#[async_trait]
pub trait TransactionalStore: Send + Sync {
    /// Stores each commit of `batch` together with the outputs at the same index, in their order. Returns one result
    /// per commit. Calls do not overlap.
    ///
    /// # Cancel safety
    /// The future is dropped only when the consumer ends. That must act like an unknown outcome.
    async fn commit_with(&self, batch: &[Commit<'_>], outputs: &[&[Emitted]]) -> Vec<Committed>;
}
