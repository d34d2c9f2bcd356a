//! Under `exactly_once`, passes every claim and commit to a thread that writes it in a transaction.
//!
//! Even those without outputs: librdkafka may send a plain commit late, and it would then overwrite newer progress.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, PartitionId};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::PollLoop;
use crate::append::{Outputs, Transaction, TransactionFailure, TransactionalProducer};
use crate::group::commands::{LookupResult, Mailbox};
use crate::group::state::CommitEntry;
use crate::native::CallError;
use crate::offsets::Ignored;
use crate::support::{clock, number, spawn};

/// How often an idle producer is polled.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// The thread ends after this is dropped.
pub(super) struct Transactions {
    /// Bounded: the consumer has one commit in flight, and claims and repeats wait until all have ended.
    queue: Sender<(usize, Transaction)>,
    in_flight: usize,
}

impl PollLoop {
    /// Call this before the loop runs.
    pub(crate) fn use_transactions(
        &mut self,
        producer: TransactionalProducer,
    ) -> std::io::Result<()> {
        let ((queue, queued), mailbox) = (channel(), Arc::clone(&self.mailbox));
        spawn("transact", move || run(producer, &queued, &mailbox))?;
        self.transactions = Some(Transactions { queue, in_flight: 0 });
        self.tracker.use_transactions();
        Ok(())
    }

    /// A claim must not read the offsets meanwhile: the coordinator may not know of the transaction yet.
    pub(super) fn is_transacting(&self) -> bool {
        self.transactions.as_ref().is_some_and(|it| it.in_flight > 0)
    }

    pub(super) fn send_transaction(
        &mut self,
        id: usize,
        entries: Vec<CommitEntry>,
        mut outputs: Outputs,
    ) {
        // Brokers check the generation, but not who owns a partition. So both must be of the same moment. Without a
        // member id or a generation, they would check nothing.
        let (member, group) = self.client.membership();
        let is_member = member.member_id.is_some() && member.generation >= Some(0);
        let Some(group) = group.filter(|_| is_member && !self.assignment.is_lost(&member)) else {
            return self.abort(id, Code::AssignmentLost);
        };
        let entries = self.still_owned(&member, entries);
        outputs.retain(|source, _| entries.iter().any(|(partition, ..)| partition == source));
        if entries.is_empty() {
            return;
        }
        let transaction = Transaction { offsets: self.encode(entries), group, outputs };
        let Some(transactions) = &mut self.transactions else { return };
        match transactions.queue.send((id, transaction)) {
            Ok(()) => {
                transactions.in_flight += 1;
                self.writes.sent(id, clock::now());
            }
            Err(_) => self.abort(id, Code::Fail),
        }
    }

    fn abort(&mut self, id: usize, code: Code) {
        let failure = CallError::new(code, code.to_string()).into();
        self.tracker.on_failed_transaction(id, &failure, Instant::now());
    }

    pub(super) fn on_transacted(&mut self, id: usize, result: Result<(), TransactionFailure>) {
        self.transactions.iter_mut().for_each(|it| it.in_flight -= 1);
        let now = clock::now();
        if result.is_ok() {
            self.lease.committed(id, now);
            self.connectivity.responded();
        }
        let is_repeat = self.writes.answered(id, result.is_ok(), self.expiry.session(), now);
        match result {
            _ if is_repeat => {}
            Ok(()) => self.tracker.on_response(id, |_| Ok(()), Instant::now()),
            Err(failure) => self.tracker.on_failed_transaction(id, &failure, Instant::now()),
        }
    }

    /// Refuses a claim that would repeat finished records, and with them their outputs.
    pub(super) fn refuse_repeats(&self, partition: PartitionId, ignored: Ignored) -> Option<Error> {
        // A recreated topic has other records.
        self.transactions.as_ref().filter(|_| ignored != Ignored::Recreated)?;
        let hint = format!(
            "{}. Records above the committed offset may be finished, and `exactly_once` does not repeat their \
             outputs. To accept that, stop all members and seek partition {} to its committed offset",
            ignored.cause(),
            number(partition),
        );
        Some(self.error(ErrorKind::Corrupt, partition).with_hint(hint))
    }
}

fn run(
    mut producer: TransactionalProducer,
    queued: &Receiver<(usize, Transaction)>,
    mailbox: &Mailbox,
) {
    // Here and below, the next commit reports a failure to connect.
    let _ = producer.connect();
    loop {
        match queued.recv_timeout(POLL_EVERY) {
            Ok((id, transaction)) => {
                let result = LookupResult::Transacted(id, producer.commit(transaction));
                if mailbox.send(|commands| commands.lookups.push(result)).is_none() {
                    return;
                }
                // After a failure, claims and readers may be waiting for the transaction to end.
                let _ = producer.connect();
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        producer.poll();
    }
}
