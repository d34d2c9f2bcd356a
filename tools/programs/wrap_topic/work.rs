//! The handler. Put your own effect here.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use procession::{Failure, Turn};

use crate::line::line;
use crate::output::Output;
use crate::seen::{Counts, Seen};

#[derive(Debug)]
pub(crate) struct Work {
    /// The simulated wait per record, as for a database or a request.
    pause: Duration,
    /// Together, so that effects are judged in the order in which they stand in the file.
    effects: Mutex<(Output, Seen)>,
}

impl Work {
    pub(crate) fn new(pause: Duration, out: Output) -> Self {
        Self { pause, effects: Mutex::new((out, Seen::default())) }
    }

    /// `Ok` once every record of the turn has its line in the file. A line that cannot be written, on a
    /// full disk, is tried again, and nothing of its key overtakes it.
    pub(crate) async fn handle(&self, turn: &Turn) -> Result<(), Failure> {
        for (done, stored) in turn.records().iter().enumerate() {
            if !self.pause.is_zero() {
                tokio::time::sleep(self.pause).await;
            }
            let partition = turn.partition().partition;
            let line = line(partition, stored);
            let append = || -> io::Result<()> {
                let mut effects = self.effects.lock().unwrap_or_else(PoisonError::into_inner);
                let (out, seen) = &mut *effects;
                out.append(&line)?;
                seen.note(stored.record.key(), partition, stored.offset);
                Ok(())
            };
            append().map_err(|error| Failure::transient(error).after_first(done as u32))?;
        }
        Ok(())
    }

    pub(crate) fn counts(&self) -> Counts {
        self.effects.lock().unwrap_or_else(PoisonError::into_inner).1.counts
    }
}
