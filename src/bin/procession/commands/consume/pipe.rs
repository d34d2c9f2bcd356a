//! Prints records a page at a time, and finishes them once the reader of a pipe has taken them.
//!
//! A reader that buffers may take a whole page and exit at its first line. So the last line is written only when the
//! others are read: a reader that comes back for it has handled them. If it exits first, the page is printed again by
//! the next run.

use std::future::poll_fn;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::future::{Either, select};
use futures::{FutureExt, StreamExt};
use procession::{Consumer, ConsumerBuilder, Delivery, Error, ErrorKind, Failure, Summary};

use super::config::Config;
use super::verdict::{Halt, Judge, Verdict};
use crate::output::{Output, Pipe, record};
use crate::stop;

/// The limits of a page. One record may exceed the bytes.
const KEYS_MAX: usize = 512;
const RECORDS_MAX: usize = 2048;
const BYTES_MAX: usize = 256 << 10;
/// The most records of one key in a page.
const BATCH_MAX: u32 = 256;

pub(super) fn configure(builder: ConsumerBuilder, config: &Config) -> ConsumerBuilder {
    let builder = builder.concurrency(KEYS_MAX);
    // A limit on turns is meant for records.
    match config.keep_newest || config.limits_turns {
        true => builder,
        false => builder.batch(BATCH_MAX, Duration::ZERO),
    }
}

pub(super) async fn run(
    consumer: Consumer,
    judge: Judge,
    out: Output,
    names_logs: bool,
) -> Result<Summary, Error> {
    let writer = Writer::start(out)?;
    let (mut deliveries, mut pace) = (consumer.stream(), Pace::default());
    while let Some(first) = deliveries.next().await {
        let mut page = Page::new(pace.records(), out.is_json(), names_logs);
        page.add(first?);
        while !page.is_full()
            && let Some(Some(next)) = deliveries.next().now_or_never()
        {
            page.add(next?);
        }
        let (started, written) = (Instant::now(), writer.write(page.text));
        // Commits go on while the reader is stuck, and a shutdown does not wait for it for ever.
        let halt = match select(written, poll_fn(|cx| deliveries.poll_stopped(cx))).await {
            Either::Left((written, _)) => written.expect("the writer does not panic").err(),
            Either::Right((stopped, _)) => return stopped,
        };
        if let Some(halt) = halt {
            drop(judge.result(Verdict::Halt(halt)));
            for (delivery, _) in page.turns {
                delivery.complete(Err(Failure::postpone(Duration::ZERO)));
            }
            break;
        }
        for (delivery, printed) in page.turns {
            let is_whole = printed == delivery.records().len();
            let rest = || Failure::partly_done(printed as u32);
            delivery.complete(if is_whole { Ok(()) } else { Err(rest()) });
        }
        pace.on_read(page.records, started.elapsed());
    }
    deliveries.close().await
}

/// Records that are printed and finished together.
struct Page {
    text: Text,
    /// Each with the number of its records that are in the text.
    turns: Vec<(Delivery, usize)>,
    records: usize,
    records_max: usize,
    is_json: bool,
    names_logs: bool,
}

#[derive(Default)]
struct Text {
    lines: String,
    last_line_at: usize,
}

impl Page {
    fn new(records_max: usize, is_json: bool, names_logs: bool) -> Self {
        let (text, turns) = Default::default();
        Self { text, turns, records: 0, records_max, is_json, names_logs }
    }

    const fn is_full(&self) -> bool {
        self.records >= self.records_max || self.text.lines.len() >= BYTES_MAX
    }

    /// Takes at least the first record.
    fn add(&mut self, delivery: Delivery) {
        let log = self.names_logs.then(|| delivery.log_name());
        let (partition, before) = (delivery.partition().partition, self.records);
        for stored in delivery.records() {
            self.text.last_line_at = self.text.lines.len();
            self.text.lines += &record::line(log.as_deref(), partition, stored, self.is_json);
            self.records += 1;
            if self.is_full() {
                break;
            }
        }
        self.turns.push((delivery, self.records - before));
    }
}

/// Sizes pages, so that little is repeated after a reader that exits early, such as `head`, or after a slow one.
#[derive(Default)]
struct Pace {
    /// The records that were read quickly.
    credit: usize,
}

impl Pace {
    /// A page has one record, and one more for each so many of the credit.
    const CREDIT_PER_RECORD: usize = 128;
    const SLOW_AFTER: Duration = Duration::from_millis(100);

    const fn records(&self) -> usize {
        1 + self.credit / Self::CREDIT_PER_RECORD
    }

    fn on_read(&mut self, records: usize, took: Duration) {
        self.credit = match took < Self::SLOW_AFTER {
            true => (self.credit + records).min((RECORDS_MAX - 1) * Self::CREDIT_PER_RECORD),
            false => self.credit / 2,
        };
    }
}

type Job = (Text, oneshot::Sender<Result<(), Halt>>);

/// The thread that blocks on standard output.
struct Writer(mpsc::Sender<Job>);

impl Writer {
    fn start(out: Output) -> Result<Self, Error> {
        let (jobs, received) = mpsc::channel::<Job>();
        let is_pipe = stop::is_stdout_a_pipe();
        let work = move || {
            for (text, reply) in received {
                drop(reply.send(print(out, &text, is_pipe)));
            }
        };
        let failed = |cause| Error::new(ErrorKind::Unavailable, "start a thread").caused_by(cause);
        thread::Builder::new().name("procession-print".to_owned()).spawn(work).map_err(failed)?;
        Ok(Self(jobs))
    }

    fn write(&self, text: Text) -> oneshot::Receiver<Result<(), Halt>> {
        let (reply, written) = oneshot::channel();
        drop(self.0.send((text, reply)));
        written
    }
}

/// A line in the buffer of a pipe is lost if the reader exits, so it does not count as printed yet.
fn print(out: Output, text: &Text, is_pipe: bool) -> Result<(), Halt> {
    let parts = text.lines.split_at(if is_pipe { text.last_line_at } else { 0 });
    for part in <[&str; 2]>::from(parts).into_iter().filter(|part| !part.is_empty()) {
        let pipe = out.stream(part).map_err(|error| Halt::Error(error.to_string()))?;
        if pipe == Pipe::Closed || is_pipe && !stop::wait_until_stdout_is_read() {
            return Err(Halt::PipeClosed);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_a_small_part_of_what_was_read_and_shrinks_for_a_slow_reader() {
        let (mut pace, mut read) = (Pace::default(), 0);
        while pace.records() < RECORDS_MAX {
            assert!(pace.records() <= 1 + read / 100);
            read += pace.records();
            pace.on_read(pace.records(), Duration::ZERO);
        }
        for _ in 0..12 {
            pace.on_read(pace.records(), Duration::from_secs(1));
        }
        assert_eq!(pace.records(), 1);
    }
}
