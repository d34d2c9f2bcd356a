//! Outputs, and committing them exactly once.

use std::sync::Arc;

use super::ConsumerBuilder;
use crate::Error;
use crate::log::Log;
use crate::output::{Output, TransactionalStore};
use crate::store::OffsetStore;
use crate::types::Budget;

/// One transaction holds all unsent outputs, and must end within the timeout of its store.
const OUTPUTS_MAX: Budget = Budget::new(100_000, 64 << 20);

pub(super) type OpenTransactions =
    Box<dyn FnOnce(&[Arc<dyn Log>]) -> Result<Arc<dyn TransactionalStore>, Error> + Send + Sync>;

/// # Outputs
impl ConsumerBuilder {
    /// Lets turns [`emit`](crate::Turn::emit) to `output`, which may be on any backend. May be called repeatedly.
    ///
    /// Each commit appends the outputs of the finished records, and then stores the progress. Outputs therefore appear
    /// within [`commit_every`](Self::commit_every). After a crash they may be sent again, with the same event ids,
    /// unless the consumer is [`exactly_once`](Self::exactly_once).
    ///
    /// Unsent outputs get a quarter of the [`budget`](Self::budget), up to 100,000 records and 64 MiB. When half of that
    /// is used, the consumer commits early. When all is used, as in an outage of the log, no turn starts.
    ///
    /// If the log refuses an output for a reason that lies in the record, the partition's uncommitted records run
    /// again, and that `emit` fails. A transient error is retried as a failed commit, and any other stops the consumer.
    ///
    /// [`build`](Self::build) refuses an output that is also a dead-letter, park or overflow log of this consumer, and
    /// a consumer with an inbox. A subscription by pattern does not read its own outputs. The run fails before it joins
    /// if an output [cannot choose its router](crate::Router::settle).
    ///
    /// # Limits
    /// - Without `exactly_once`, a source key's outputs with the same key go to a memory log or a custom log one
    ///   round trip at a time, because such a log can refuse one record and store the next. Keyless outputs count as
    ///   one key. While a commit needs 128 round trips, the consumer starts no turn.
    /// - Keyless outputs of keyless records all go to one partition. Outputs without a key have no order across a
    ///   resize of their log.
    /// - A newly assigned partition waits until its output topics on Kafka are available.
    pub fn output(mut self, output: &Output) -> Self {
        let uuid = output.log.info().uuid;
        if self.options.outputs.iter().all(|log| log.info().uuid != uuid) {
            self.options.outputs.push(Arc::clone(&output.log));
        }
        self
    }

    /// Commits the [outputs](Self::output) and the progress in one transaction, so that each output is stored once,
    /// whatever crashes. Handlers can still run more than once, so their other effects must be idempotent. No
    /// transaction is open while a handler runs.
    ///
    /// The source, output, dead-letter and park logs must be in one Kafka cluster, or in one schema of a PostgreSQL
    /// database, or all be memory logs. Every member of the subscription needs this setting.
    ///
    /// [`build`](Self::build) refuses other logs, a custom [`store`](Self::store) or [`executor`](Self::executor), and a
    /// consumer without outputs. Where another consumer would report
    /// [`IsolationDiscarded`](crate::Warning::IsolationDiscarded) and repeat records, this one stops with
    /// [`Mismatch`](crate::ErrorKind::Mismatch). So set [`trust_function_names`](Self::trust_function_names) for a
    /// compacted source, and keep an [overflow log](Self::progress_overflow) for longer than any downtime.
    ///
    /// It stops with `Corrupt` if a Kafka commit was written by another library, was copied by a mirror, or covers
    /// records that were truncated. After either error, seek the partition to its committed offset to accept repeated
    /// outputs.
    ///
    /// A PostgreSQL database and a restored copy with the same name look the same. Outputs go to the database of the
    /// source log.
    ///
    /// # On Kafka
    /// - Every partition of a transaction needs a leader when it ends. Otherwise Kafka 4.3.1 reports success but writes
    ///   no marker there, and logs `Couldn't find leader endpoint`. Outputs can then repeat or be aborted, or hold back
    ///   `read_committed` readers until `kafka-transactions.sh abort`. This happens when a partition's last replica
    ///   shuts down, and the client gets no error.
    /// - After a rebalance or a broker restart, an aborted transaction is sent again. Handlers repeat only for a
    ///   partition that the member has lost, or if the outcome is unknown.
    /// - All outputs use the `compression.type` of the first output topic that has one.
    /// - If outputs are still being stored at the transaction timeout, as behind a quota, the member doubles the
    ///   timeout, up to 5 minutes. It never changes a `transaction.timeout.ms` that you set.
    /// - Commits fail while an output topic is missing. After 30 s of that, the consumer stops.
    pub const fn exactly_once(mut self) -> Self {
        self.options.exactly_once = true;
        self
    }

    /// Declares that the builder's store supports [`exactly_once`](Self::exactly_once). For backends; a later call of
    /// [`store`](Self::store) undoes it.
    ///
    /// With that setting, [`build`](Self::build) calls `open` with the logs that transactions write: the outputs, then
    /// the dead-letter and park logs. It must return a [`Config`](crate::ErrorKind::Config) error unless it can write
    /// all of them atomically with the progress.
    pub fn transactions(
        mut self,
        open: impl FnOnce(&[Arc<dyn Log>]) -> Result<Arc<dyn TransactionalStore>, Error>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        self.transactions = Some(Box::new(open));
        self
    }

    pub(super) fn check_outputs(&self) -> Result<(), Error> {
        let (options, letters) = (&self.options, self.options.policies.logs());
        let is_output = |log: &Arc<dyn Log>| {
            options.outputs.iter().any(|output| output.info().uuid == log.info().uuid)
        };
        let hint = if letters.iter().chain(&self.progress_overflow).any(is_output) {
            "an output is also a dead-letter, park or overflow log of this subscription; give it a separate log"
        } else if options.has_inbox && !options.outputs.is_empty() {
            "`output` cannot be used with an inbox, which skips a repeated record and would lose its outputs; send \
             them in the inbox's transaction, with an outbox or `send_in`"
        } else if options.exactly_once && options.outputs.is_empty() {
            "`exactly_once` applies only to outputs; declare one with `output`, or use an inbox to change a database \
             once per record"
        } else if options.exactly_once && self.executor.is_some() {
            "`exactly_once` requires the default executor, whose progress covers exactly the finished records; \
             remove `executor`"
        } else {
            return Ok(());
        };
        Err(options.refusal(&self.subscription.name, hint))
    }

    /// Moves a quarter of the budget to the outputs, if there are any.
    pub(super) fn divide_budget(&mut self) {
        let options = &mut self.options;
        if !options.outputs.is_empty() {
            options.outputs_budget =
                options.budget.each(OUTPUTS_MAX, |all, max| (all / 4).clamp(1, max));
            options.budget =
                options.budget.each(options.outputs_budget, |all, part| (all - part).max(1));
        }
    }

    /// `given` is the store before the build. A transaction would bypass what has been wrapped around it since.
    pub(super) fn open_transactions(&mut self, given: &Arc<dyn OffsetStore>) -> Result<(), Error> {
        if !self.options.exactly_once {
            return Ok(());
        }
        let Some(open) = self.transactions.take().filter(|_| Arc::ptr_eq(given, &self.store))
        else {
            return Err(self.options.refusal(
                &self.subscription.name,
                "`exactly_once` requires a consumer from `subscribe` of a Kafka, PostgreSQL or memory log, with that log's \
                 own store; elsewhere, omit it and drop repeated outputs with an inbox",
            ));
        };
        self.options.transactions = Some(open(&self.options.output_logs())?);
        Ok(())
    }
}
