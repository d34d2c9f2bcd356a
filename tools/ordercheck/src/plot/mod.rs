//! Plots a history as a self-contained HTML page.

mod collect;
mod page;

use crate::check::{Checker, Options};
use crate::event::Event;
use crate::parse::{Malformed, parse};
use crate::report::Report;
use collect::Collector;

/// Checks a history and plots it.
///
/// The page has one lane per group, which shows waiting, running and backoff. Vertical lines mark
/// handoffs and crashes, and each anomaly is listed with its lines marked. The page references no
/// other file, and names from the history are escaped.
///
/// Memory use is that of [`Checker`], plus 24 bytes per part of a turn and about 40 per stored
/// record. A page holds [`PARTS_MAX`] parts. Beyond that it prefers groups with anomalies, then
/// those with the most turns, and states how many it omits.
///
/// ```
/// use procession_ordercheck::{Options, Plot};
///
/// let mut plot = Plot::new(Options::default());
/// plot.line(r#"{"t":1,"e":"stored","o":0,"g":"case-7"}"#)?;
/// plot.line(r#"{"t":2,"e":"begin","o":0,"g":"case-7","m":"m1","ep":1}"#)?;
/// plot.line(r#"{"t":3,"e":"end","o":0,"g":"case-7","m":"m1","ep":1,"v":"ok"}"#)?;
/// let (report, page) = plot.finish("a short run");
/// assert!(report.is_sound());
/// assert!(page.contains("case-7"));
/// # Ok::<(), procession_ordercheck::Malformed>(())
/// ```
#[derive(Debug)]
pub struct Plot {
    checker: Checker,
    collector: Collector,
    line: u64,
}

/// The maximum parts of turns (waiting, running, backing off) on one page; see [`Plot`].
pub const PARTS_MAX: usize = 1_500_000;

impl Plot {
    /// Creates an empty plot.
    pub fn new(options: Options) -> Self {
        Self { checker: Checker::new(options), collector: Collector::default(), line: 0 }
    }

    /// See [`Checker::strict_zombies`].
    #[must_use]
    pub fn strict_zombies(mut self, strict: bool) -> Self {
        self.checker = self.checker.strict_zombies(strict);
        self
    }

    /// Reads the next line, without its newline.
    ///
    /// # Errors
    /// If the line is malformed. The history cannot be plotted then.
    pub fn line(&mut self, text: &str) -> Result<(), Malformed> {
        self.checker.line(text)?;
        self.line += 1;
        if !text.trim().is_empty() {
            let (ticket, event): (i64, Event) = parse(self.line, text)?;
            self.collector.event(self.line, ticket, &event);
        }
        Ok(())
    }

    /// Returns the report and the HTML page, with this title.
    pub fn finish(self, title: &str) -> (Report, String) {
        let report = self.checker.finish();
        let page = page::page(title, &report, self.collector);
        (report, page)
    }
}
