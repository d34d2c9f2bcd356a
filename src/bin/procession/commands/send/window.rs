//! Sends records with a bounded number in flight, and counts their receipts.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::thread;

use futures::channel::{mpsc, oneshot};
use futures::executor::block_on;
use futures::{FutureExt, SinkExt, StreamExt};
use procession::{Budget, Producer, Receipt, Record, SendError, Sending};

use super::rows::Rows;
use crate::error::CliError;
use crate::stop;

/// The limit on records without a receipt.
const IN_FLIGHT: Budget = Budget::new(20_000, 4 << 20);
/// The limit on records that are read but not yet sent.
const READ_AHEAD: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The records with a receipt.
    pub(super) sent: usize,
    /// Why the rest of the input was not sent.
    pub(super) error: Option<String>,
}

enum Event {
    Receipt(Result<Receipt, SendError>),
    Row(Option<Result<(u64, Record), String>>),
    Signal,
}

/// Stops at the first bad row, failed send or signal, and then waits for the records in flight.
pub(super) async fn send(rows: Rows, producer: &Producer) -> Result<Outcome, CliError> {
    rows.note_skipped();
    let (signal, signalled) = oneshot::channel();
    let mut signalled = signalled.fuse();
    stop::on_signal(move || signal.send(()).unwrap_or(()), || ())?;
    let mut rows = read_ahead(rows)?;
    let mut in_flight: VecDeque<(u64, Budget, Sending)> = VecDeque::new();
    let (mut used, mut reading) = (Budget::new(0, 0), true);
    let (mut outcome, mut failed) = (Outcome::default(), None);
    let mut sent_after_failure = 0;
    while reading || !in_flight.is_empty() {
        let event = poll_fn(|cx| {
            if let Some(Poll::Ready(result)) =
                in_flight.front_mut().map(|first| first.2.poll_unpin(cx))
            {
                Poll::Ready(Event::Receipt(result))
            } else if reading && signalled.poll_unpin(cx) == Poll::Ready(Ok(())) {
                Poll::Ready(Event::Signal)
            } else if reading && !IN_FLIGHT.minus(used).is_spent() {
                rows.poll_next_unpin(cx).map(Event::Row)
            } else {
                Poll::Pending
            }
        });
        match event.await {
            Event::Row(Some(Ok((line, record)))) => {
                let size = Budget::new(1, record.size_bytes() as u64);
                used = used.plus(size);
                in_flight.push_back((line, size, producer.send(record)));
            }
            Event::Row(Some(Err(error))) => (reading, outcome.error) = (false, Some(error)),
            Event::Row(None) => reading = false,
            Event::Signal => (reading, outcome.error) = (false, Some("interrupted".to_owned())),
            Event::Receipt(result) => {
                let (line, size, _) = in_flight.pop_front().expect("the first one was polled");
                used = used.minus(size);
                match result {
                    Ok(_) => {
                        outcome.sent += 1;
                        sent_after_failure += usize::from(failed.is_some());
                    }
                    Err(error) => {
                        reading = false;
                        failed.get_or_insert_with(|| Failed::new(line)).add(&error);
                    }
                }
            }
        }
    }
    if let Some(failed) = failed {
        outcome.error = Some(failed.describe(sent_after_failure));
    }
    Ok(outcome)
}

/// The sends that failed.
struct Failed {
    first_line: u64,
    first_error: Option<String>,
    /// The sends that may have been stored all the same.
    unknown: usize,
}

impl Failed {
    const fn new(first_line: u64) -> Self {
        Self { first_line, first_error: None, unknown: 0 }
    }

    fn add(&mut self, error: &SendError) {
        self.first_error.get_or_insert_with(|| error.to_string());
        self.unknown += usize::from(error.record().is_none());
    }

    fn describe(self, sent_after: usize) -> String {
        let Self { first_line, first_error, unknown } = self;
        let mut text =
            format!("cannot send line {first_line}: {}", first_error.unwrap_or_default());
        if sent_after + unknown > 0 {
            text += &format!(
                "\nOf the records from that line on, {sent_after} were stored and {unknown} more \
                 may have been."
            );
        }
        text
    }
}

/// Reads on a thread, so that receipts and signals are handled while the input is silent.
fn read_ahead(rows: Rows) -> Result<mpsc::Receiver<<Rows as Iterator>::Item>, CliError> {
    let (mut sender, receiver) = mpsc::channel(READ_AHEAD);
    let reading = thread::Builder::new().spawn(move || {
        // Fails only when the receiver has stopped.
        let _ = block_on(sender.send_all(&mut futures::stream::iter(rows).map(Ok)));
    });
    reading.map_err(|e| format!("cannot start a thread: {e}"))?;
    Ok(receiver)
}
