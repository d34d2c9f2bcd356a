//! One run: handles the events in order per case, and fails the chosen ones.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, Once, PoisonError};
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use procession::backend::{Bare, Runtime};
use procession::{ConsumerBuilder, Failure, Summary, Turn};

use crate::BoxError;
use crate::append::{progress_bar, row_of};
use crate::args::Args;
use crate::interrupt::Interrupt;
use crate::output::Writer;
use crate::poison::Poison;

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) summary: Summary,
    /// From its start to the last event of a case that has no bad one.
    pub(crate) others: Duration,
}

/// Runs to the end of the log, or until only blocked cases are left. A fixed handler fails no event.
pub(crate) async fn run(
    args: &Args,
    consumer: ConsumerBuilder,
    poison: &Poison,
    fixed: bool,
    out: Writer,
    interrupt: &Interrupt,
) -> Result<Ran, BoxError> {
    let consumer = consumer.concurrency(args.concurrency()).until_end().build()?;
    interrupt.watch(consumer.handle());
    let archive = Arc::new(Archive {
        work: args.work(),
        poison: poison.clone(),
        fixed,
        out,
        started: Instant::now(),
        others: Mutex::default(),
        bar: progress_bar("handle", poison.events() as u64),
    });
    let own = Arc::clone(&archive);
    let summary = consumer
        .run(move |turn| {
            let archive = Arc::clone(&own);
            async move { archive.handle(&turn).await }
        })
        .await?;
    archive.bar.finish_and_clear();
    let others = *archive.others.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(Ran { summary, others })
}

/// Prints once per process, for scripts that kill it in the middle of a run.
static BEGUN: Once = Once::new();

/// The handler.
struct Archive {
    work: Duration,
    poison: Poison,
    fixed: bool,
    out: Writer,
    started: Instant,
    others: Mutex<Duration>,
    bar: ProgressBar,
}

impl Archive {
    async fn handle(&self, turn: &Turn) -> Result<(), Failure> {
        BEGUN.call_once(|| eprintln!("first event"));
        let event = turn.record();
        let row =
            row_of(&event.record).ok_or_else(|| Failure::corrupt("an event without a row"))?;
        if !self.work.is_zero() {
            let mut timer = Bare.timer();
            let until = Bare.now() + self.work;
            poll_fn(|cx| timer.poll_at(until, cx)).await;
        }
        if self.poison.is_bad(row) && !self.fixed {
            // A permanent failure is not retried: the policy applies at once.
            return Err(Failure::permanent("the archive refuses this event"));
        }
        self.out.append(event).map_err(Failure::transient)?;
        if !self.poison.is_near(row) {
            *self.others.lock().unwrap_or_else(PoisonError::into_inner) = self.started.elapsed();
        }
        self.bar.inc(1);
        Ok(())
    }
}
