//! Runs the shell command of `--exec`.

use std::collections::HashSet;
use std::io::{self, Write};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use procession::{Failure, Turn};

use super::admin::TOKEN_VARIABLE;
use super::verdict::{Halt, Verdict};
use crate::output::names;
use crate::stop;

/// `EX_DATAERR` of `sysexits.h`.
const PERMANENT: i32 = 65;

/// The script, and the processes that are running it.
#[derive(Debug)]
pub(super) struct Commands {
    script: String,
    /// Process ids; `None` once they have been killed.
    running: Mutex<Option<HashSet<u32>>>,
}

impl Commands {
    pub(super) fn new(script: String) -> Self {
        Self { script, running: Mutex::new(Some(HashSet::new())) }
    }

    /// Blocks until the command has exited.
    pub(super) fn run(&self, turn: &Turn) -> Verdict {
        let halt = |cause: String| {
            let script = &self.script;
            Verdict::Halt(Halt::Error(format!(
                "cannot run `{script}`: {cause}; nothing was skipped"
            )))
        };
        let status = match self.wait_for(turn) {
            Ok(Some(status)) => status,
            // The process is exiting. A killed command has no verdict, so its turn stays open.
            Ok(None) => loop {
                std::thread::park();
            },
            Err(e) if e.kind() == io::ErrorKind::ArgumentListTooLong => {
                let cause = "the key is too long for the variable PROCESSION_KEY";
                return Verdict::Failed(Failure::permanent(cause));
            }
            Err(e) => return halt(e.to_string()),
        };
        let cause = || format!("the command ended with {status}");
        match status.code() {
            Some(0) => Verdict::Done,
            // The command shares this output, so its failure says nothing about the record.
            _ if stop::is_stdout_closed() => Verdict::Halt(Halt::PipeClosed),
            Some(PERMANENT) => Verdict::Failed(Failure::permanent(cause())),
            Some(126) => halt("a program is not executable (exit code 126)".to_owned()),
            Some(127) => halt("a program was not found (exit code 127)".to_owned()),
            _ => Verdict::Failed(Failure::transient(cause())),
        }
    }

    /// Kills the running commands and their children, and starts no more.
    pub(super) fn kill(&self) {
        self.running().take().into_iter().flatten().for_each(kill_group);
    }

    /// `None` after [`kill`](Self::kill).
    fn wait_for(&self, turn: &Turn) -> io::Result<Option<ExitStatus>> {
        let mut command = self.command(turn);
        // Start under the lock, so that `kill` misses no process.
        let mut child = {
            let mut running = self.running();
            let Some(running) = running.as_mut() else { return Ok(None) };
            let child = command.spawn()?;
            running.insert(child.id());
            child
        };
        if let Some(mut stdin) = child.stdin.take() {
            // A command need not read its input.
            let _ = stdin.write_all(turn.payload());
        }
        let status = child.wait();
        let is_known = self.running().as_mut().is_some_and(|running| running.remove(&child.id()));
        Ok(Some(status?).filter(|_| is_known))
    }

    fn command(&self, turn: &Turn) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", &self.script])
            .stdin(Stdio::piped())
            .env_remove(TOKEN_VARIABLE)
            .env("PROCESSION_PARTITION", turn.partition().partition.to_string())
            .env("PROCESSION_OFFSET", turn.offset().to_string())
            .env("PROCESSION_RECORD_ID", turn.record_id().to_string())
            .env("PROCESSION_ATTEMPT", turn.attempt().to_string());
        match turn.group().map(AsRef::<[u8]>::as_ref) {
            // A variable cannot contain NUL.
            Some(key) if key.contains(&0) => command.env("PROCESSION_KEY", names::hex(key)),
            Some(key) => command.env("PROCESSION_KEY", names::text(key)),
            None => command.env_remove("PROCESSION_KEY"),
        };
        // In its own process group, the command does not get the terminal's Ctrl-C and can finish.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        command
    }

    fn running(&self) -> MutexGuard<'_, Option<HashSet<u32>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(unix)]
fn kill_group(leader: u32) {
    use rustix::process::{Pid, Signal, kill_process_group};

    if let Some(leader) = i32::try_from(leader).ok().and_then(Pid::from_raw) {
        // The group may have exited already.
        let _ = kill_process_group(leader, Signal::KILL);
    }
}

/// Without process groups, commands get the console's Ctrl-C themselves.
#[cfg(not(unix))]
const fn kill_group(_: u32) {}
