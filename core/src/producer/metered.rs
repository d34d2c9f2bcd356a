//! Counts every send, and measures the duration of a sample.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use metrics::{Counter, Histogram};

use crate::ErrorKind;
use crate::log::Log;
use crate::metrics::names::{self, label};
use crate::metrics::{Labels, has_recorder};
use crate::sync::ignore_poison;

/// The series are registered again, and the sampling is adjusted, after this long.
const WINDOW: Duration = Duration::from_secs(1);
/// Up to this rate, every send is measured.
const SAMPLES_PER_SECOND: f64 = 20_000.0;
/// Only a measured send reads the clock, so this many may pass before the end of a burst is noticed.
const STRIDE_MAX: u32 = 64;

/// The metrics of a producer and its clones.
#[derive(Default)]
pub(super) struct SendMetrics(Mutex<Option<(Sampler, Arc<Series>)>>);

struct Series {
    labels: Labels,
    sent: Counter,
    duration: Histogram,
}

/// A send that is counted when it ends or is dropped.
pub(super) struct MeteredSend {
    series: Arc<Series>,
    started: Option<Instant>,
    error: Option<ErrorKind>,
}

impl SendMetrics {
    /// `None` without a recorder.
    #[inline]
    pub(super) fn start(&self, log: &dyn Log) -> Option<MeteredSend> {
        has_recorder().then(|| self.start_metered(log))
    }

    fn start_metered(&self, log: &dyn Log) -> MeteredSend {
        let mut state = ignore_poison(self.0.lock());
        let (sampler, series) =
            state.get_or_insert_with(|| (Sampler::new(Instant::now()), Series::register(log)));
        let started = sampler.next().then(Instant::now);
        if started.is_some_and(|now| sampler.adjust(now)) {
            *series = Series::register(log);
        }
        MeteredSend { series: Arc::clone(series), started, error: None }
    }
}

impl Series {
    fn register(log: &dyn Log) -> Arc<Self> {
        names::SENT.describe();
        names::OPERATION.describe();
        let labels = Labels::default().with(label::LOG, log.info().name.clone());
        Arc::new(Self::of(labels.operation("send", "send")))
    }

    fn of(labels: Labels) -> Self {
        let (sent, duration) = (names::SENT.counter(&labels), names::OPERATION.histogram(&labels));
        Self { labels, sent, duration }
    }
}

impl MeteredSend {
    pub(super) fn finish(mut self, error: Option<ErrorKind>) {
        self.error = error;
        let Some(started) = self.started else { return };
        match error {
            None => self.series.duration.record(started.elapsed()),
            Some(kind) => self.failed(kind).duration.record(started.elapsed()),
        }
    }

    fn failed(&self, kind: ErrorKind) -> Series {
        Series::of(self.series.labels.with(label::ERROR, format!("{kind:?}")))
    }
}

impl Drop for MeteredSend {
    fn drop(&mut self) {
        match self.error {
            None => self.series.sent.increment(1),
            Some(kind) => self.failed(kind).sent.increment(1),
        }
    }
}

/// Chooses every n-th send, with n following the rate of the last window.
struct Sampler {
    since: Instant,
    sends: u32,
    stride: u32,
    skip: u32,
}

impl Sampler {
    const fn new(now: Instant) -> Self {
        Self { since: now, sends: 0, stride: 1, skip: 0 }
    }

    /// Whether to measure this send.
    fn next(&mut self) -> bool {
        self.sends += 1;
        let is_chosen = self.skip == 0;
        self.skip = if is_chosen { self.stride } else { self.skip } - 1;
        is_chosen
    }

    /// Starts a new window, and returns true, if this one is over or has its share of samples.
    fn adjust(&mut self, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(self.since);
        if elapsed < WINDOW && f64::from(self.sends / self.stride) <= SAMPLES_PER_SECOND {
            return false;
        }
        let rate = f64::from(self.sends) / elapsed.as_secs_f64();
        let stride = ((rate / SAMPLES_PER_SECOND).ceil() as u32).clamp(1, STRIDE_MAX);
        *self = Self { stride, skip: stride - 1, ..Self::new(now) };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_send_is_measured_except_at_high_rates() {
        let mut now = Instant::now();
        let mut sampler = Sampler::new(now);
        let mut measured = |sends: u32, apart_us| {
            let is_measured = |_: &u32| {
                now += Duration::from_micros(apart_us);
                sampler.next().then(|| sampler.adjust(now)).is_some()
            };
            (0..sends).filter(is_measured).count()
        };
        assert_eq!(measured(30_000, 100), 30_000);
        measured(50_000, 3);
        assert!((17_000..=20_000).contains(&measured(333_333, 3)));
        // The first window after the burst still includes a part of it.
        measured(300, 10_000);
        assert_eq!(measured(100, 10_000), 100);
    }
}
