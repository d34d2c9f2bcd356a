//! Times a run, and checks the order of its records. This check is the work of every handler and bare loop.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::input::numbers;

/// Above the id of any key.
const KEYS_MAX: usize = 100_000;

#[derive(Clone, Copy)]
pub(crate) struct Timing {
    /// Until the first record.
    pub(crate) start: Duration,
    /// From there to the last.
    pub(crate) work: Duration,
}

pub(crate) struct Meter {
    began: Instant,
    first: OnceLock<Instant>,
    last: OnceLock<Instant>,
    left: AtomicUsize,
    /// By key, one more than the number of its last record.
    next: Vec<AtomicUsize>,
}

impl Timing {
    /// For work that has no start.
    pub(crate) fn of<T>(work: impl FnOnce() -> Result<T>) -> Result<Self> {
        let began = Instant::now();
        let kept = work()?;
        let work = began.elapsed();
        drop(kept);
        Ok(Self { start: Duration::ZERO, work })
    }
}

impl Meter {
    /// It is never freed, so that handlers need not count references to it.
    pub(crate) fn start(records: usize) -> &'static Self {
        let next = std::iter::repeat_with(AtomicUsize::default).take(KEYS_MAX).collect();
        let (first, last, left) = (OnceLock::new(), OnceLock::new(), records.into());
        Box::leak(Box::new(Self { began: Instant::now(), first, last, left, next }))
    }

    pub(crate) fn see(&self, payload: &[u8]) -> Result<()> {
        self.mark_first();
        let (number, id) = numbers(payload)?;
        let next = self.next[id].swap(number + 1, Relaxed);
        ensure!(next <= number, "record {number} is repeated or out of order");
        if self.left.fetch_sub(1, Relaxed) == 1 {
            self.last.get_or_init(Instant::now);
        }
        Ok(())
    }

    pub(crate) fn mark_first(&self) {
        self.first.get_or_init(Instant::now);
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.last.get().is_some()
    }

    /// Until the last record was seen.
    pub(crate) fn timing(&self) -> Result<Timing> {
        let last =
            self.last.get().with_context(|| format!("{:?} records are missing", self.left))?;
        self.until(*last)
    }

    pub(crate) fn until(&self, end: Instant) -> Result<Timing> {
        let first = *self.first.get().context("no record has arrived")?;
        Ok(Timing { start: first - self.began, work: end - first })
    }
}
