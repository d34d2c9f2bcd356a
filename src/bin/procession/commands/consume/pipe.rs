//! Prints records, and waits until the reader of a pipe has taken them.

use std::io;

use procession::Turn;

use crate::error::CliError;
use crate::output::{Output, Pipe, record};
use crate::stop;

pub(super) struct Printer {
    out: Output,
    is_pipe: bool,
    names_logs: bool,
}

impl Printer {
    pub(super) fn new(out: Output, names_logs: bool) -> Self {
        Self { out, names_logs, is_pipe: stop::is_stdout_a_pipe() }
    }

    /// A record in the buffer of a pipe is lost if the reader exits, so it does not count as printed yet.
    pub(super) fn print(&self, turn: &Turn) -> Result<Pipe, CliError> {
        let log = self.names_logs.then(|| turn.log_name());
        let line = record::line(
            log.as_deref(),
            turn.partition().partition,
            turn.record(),
            self.out.is_json(),
        );
        let _one_at_a_time = io::stdout().lock();
        match self.out.stream(&line)? {
            Pipe::Open if self.is_pipe && !stop::wait_until_stdout_is_read() => Ok(Pipe::Closed),
            pipe => Ok(pipe),
        }
    }
}
