//! Sends records with a bounded number in flight, and counts their receipts.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::thread;

use futures::channel::{mpsc, oneshot};
use futures::executor::block_on;
use futures::{FutureExt, SinkExt, StreamExt, stream};
use procession::producer::{SendError, Sending};
use procession::{Budget, Error, Producer, Receipt, Record};

use super::rows::Records;
use crate::error::CliError;
use crate::stop;

/// The limit on records without a receipt.
const IN_FLIGHT: Budget = Budget::new(20_000, 4 << 20);
/// The limit on groups of records that are read but not yet sent.
const READ_AHEAD: usize = 8;
/// A group of a file's records. Handing each over alone would cost more than parsing it.
const GROUP: Budget = Budget::new(512, 256 << 10);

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

/// Stops at the first bad row, failed send or signal, and then waits for the records in flight. Unless the input
/// `is_file`, it may fall silent after any row.
pub(super) async fn send(
    rows: Records,
    is_file: bool,
    producer: &Producer,
) -> Result<Outcome, CliError> {
    let (signal, signalled) = oneshot::channel();
    let mut signalled = signalled.fuse();
    stop::on_signal(move || signal.send(()).unwrap_or(()), || ())?;
    let mut rows =
        read_ahead(rows, if is_file { GROUP } else { Budget::new(1, 1) })?.flat_map(stream::iter);
    let mut in_flight: VecDeque<(u64, Budget, Sending)> = VecDeque::new();
    let (mut used, mut reading) = (Budget::new(0, 0), true);
    let (mut outcome, mut failed) = (Outcome::default(), None::<Failed>);
    loop {
        if in_flight.is_empty() && (!reading || failed.is_some()) {
            break;
        }
        let event = poll_fn(|cx| {
            if let Some(Poll::Ready(result)) =
                in_flight.front_mut().map(|first| first.2.poll_unpin(cx))
            {
                Poll::Ready(Event::Receipt(result))
            } else if reading && signalled.poll_unpin(cx) == Poll::Ready(Ok(())) {
                Poll::Ready(Event::Signal)
            } else if reading && failed.is_none() && !IN_FLIGHT.minus(used).is_spent() {
                rows.poll_next_unpin(cx).map(Event::Row)
            } else {
                Poll::Pending
            }
        });
        match event.await {
            Event::Row(Some(Ok((line, record)))) => {
                let size = budget_of(&record);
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
                        if let Some(failed) = &mut failed {
                            failed.add_stored(line);
                        }
                    }
                    Err(error) => {
                        failed
                            .get_or_insert_with(|| Failed::new(line, error.error().clone()))
                            .add(error.record().is_none());
                    }
                }
            }
        }
    }
    outcome.error = failed.map(|failed| failed.message()).or(outcome.error);
    Ok(outcome)
}

fn budget_of(record: &Record) -> Budget {
    Budget::new(1, record.size_bytes() as u64)
}

/// The sends from the first failed one on.
struct Failed {
    first_line: u64,
    first_error: Error,
    /// The sends that may have been stored all the same.
    unknown: usize,
    sent_after: usize,
    /// The first and last line of each run of those that were stored.
    stored_lines: Vec<(u64, u64)>,
    is_last_stored: bool,
}

impl Failed {
    const fn new(first_line: u64, first_error: Error) -> Self {
        Self {
            first_line,
            first_error,
            unknown: 0,
            sent_after: 0,
            stored_lines: Vec::new(),
            is_last_stored: false,
        }
    }

    fn add(&mut self, is_unknown: bool) {
        self.unknown += usize::from(is_unknown);
        self.is_last_stored = false;
    }

    fn add_stored(&mut self, line: u64) {
        self.sent_after += 1;
        match self.stored_lines.last_mut() {
            Some((_, last)) if self.is_last_stored => *last = line,
            _ => self.stored_lines.push((line, line)),
        }
        self.is_last_stored = true;
    }

    fn message(&self) -> String {
        let Self { first_line, first_error, unknown, sent_after, stored_lines, .. } = self;
        let text = format!("cannot send line {first_line}: {first_error}");
        if sent_after + unknown == 0 {
            return text;
        }
        let text = format!(
            "{text}\nOf the records from that line on, {sent_after} were stored and {unknown} more may have been."
        );
        if stored_lines.is_empty() {
            return text;
        }
        let run = |(first, last): &(u64, u64)| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        };
        let runs = Vec::from_iter(stored_lines.iter().map(run)).join(", ");
        format!("{text}\nStored after that line: lines {runs}. Sending them again repeats them.")
    }
}

/// Reads on a thread, so that receipts and signals are handled while the input is silent.
fn read_ahead(
    mut rows: Records,
    max: Budget,
) -> Result<mpsc::Receiver<Vec<<Records as Iterator>::Item>>, CliError> {
    let (mut sender, receiver) = mpsc::channel(READ_AHEAD);
    let groups = std::iter::from_fn(move || {
        let (mut group, mut room) = (Vec::new(), max);
        while !room.is_spent()
            && let Some(row) = rows.next()
        {
            room = row.as_ref().map_or(Budget::ZERO, |(_, record)| room.minus(budget_of(record)));
            group.push(row);
        }
        (!group.is_empty()).then_some(group)
    });
    let reading = thread::Builder::new().spawn(move || {
        // Fails only when the receiver has stopped.
        let _ = block_on(sender.send_all(&mut stream::iter(groups).map(Ok)));
    });
    reading.map_err(|e| format!("cannot start a thread: {e}"))?;
    Ok(receiver)
}

#[cfg(test)]
mod tests {
    use procession::ErrorKind;

    use super::*;

    #[test]
    fn the_error_names_the_lines_that_were_stored_after_a_refused_one() {
        let mut failed = Failed::new(4, Error::new(ErrorKind::Full, "append"));
        for line in 4..12 {
            match line {
                6 | 7 | 8 | 10 => failed.add_stored(line),
                _ => failed.add(false),
            }
        }
        let message = failed.message();
        assert!(message.contains("4 were stored and 0 more"), "{message}");
        assert!(message.contains("lines 6-8, 10."), "{message}");
    }
}
