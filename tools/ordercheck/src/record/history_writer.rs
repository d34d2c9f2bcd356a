//! Buffers and writes the lines of a history, and gives each its ticket.

use std::fmt;
use std::io::{self, Write};

use super::line::{self, Optional};
use crate::event::Event;

/// Lines held back before they are written, in bytes.
const BUFFER_BYTES: usize = 1 << 16;

pub(super) struct HistoryWriter {
    to: Option<Box<dyn Write + Send>>,
    lines: Vec<u8>,
    pub(super) unbuffered: bool,
    /// The last ticket given.
    pub(super) ticket: i64,
    /// What tickets go by, if not by their number.
    pub(super) clock: Option<fn() -> i64>,
    failed: Option<(io::ErrorKind, String)>,
}

impl HistoryWriter {
    /// Without a place to write to, the lines stay in memory.
    pub(super) fn new(to: Option<Box<dyn Write + Send>>, ticket: i64) -> Self {
        Self { to, lines: Vec::new(), unbuffered: false, ticket, clock: None, failed: None }
    }

    /// The ticket of whatever happened last, here or elsewhere.
    pub(super) fn now(&self) -> i64 {
        self.clock.map_or(self.ticket, |clock| self.ticket.max(clock()))
    }

    /// Writes the event with the next ticket; where others go by the same clock, also the ticket
    /// since which it was `asked` for.
    pub(super) fn write(&mut self, event: &Event, optional: Optional<'_>) -> i64 {
        self.ticket = self.now().max(self.ticket + 1);
        if self.failed.is_none() {
            let asked = optional.asked.filter(|_| self.clock.is_some());
            line::write(&mut self.lines, self.ticket, event, Optional { asked, ..optional });
            if self.unbuffered || self.lines.len() >= BUFFER_BYTES {
                self.pour();
            }
        }
        self.ticket
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.pour();
        if self.failed.is_none()
            && let Some(Err(error)) = self.to.as_mut().map(Write::flush)
        {
            self.fail(&error);
        }
        self.failed.as_ref().map_or(Ok(()), |(kind, why)| Err(io::Error::new(*kind, why.clone())))
    }

    /// The lines that are still here: all of them if they go nowhere.
    pub(super) fn lines(&self) -> &[u8] {
        if self.to.is_none() { &self.lines } else { &[] }
    }

    fn pour(&mut self) {
        let Some(to) = &mut self.to else { return };
        if self.failed.is_none()
            && let Err(error) = to.write_all(&self.lines)
        {
            self.fail(&error);
        }
        self.lines.clear();
    }

    /// Only the first error counts: what comes after it would leave a hole in the history.
    fn fail(&mut self, error: &io::Error) {
        self.failed = Some((error.kind(), format!("record a history: {error}")));
    }
}

impl Drop for HistoryWriter {
    fn drop(&mut self) {
        drop(self.flush());
    }
}

impl fmt::Debug for HistoryWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HistoryWriter").field("ticket", &self.ticket).finish_non_exhaustive()
    }
}
