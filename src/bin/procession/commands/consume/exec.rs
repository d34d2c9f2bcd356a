//! Runs the shell command of `--exec`.

use std::process::{Command, ExitStatus};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError};
use std::time::Duration;
use std::{io, thread};

use procession::backend::Claim;
use procession::{Failure, Handle, Turn};
use procession_core::TurnId;

use super::http;
use super::processes::{self, Group, Processes, kill, terminate};
use super::verdict::{Halt, Verdict};
use crate::commands::token::TOKEN_VARIABLE;
use crate::error::CliError;
use crate::output::{names, note};
use crate::stop;

/// `EX_DATAERR` of `sysexits.h`.
const PERMANENT: i32 = 65;
/// `EX_UNAVAILABLE`.
const UNAVAILABLE: i32 = 69;
const NO_BREAKER: &str = "the command has reported an outage with exit code 69, which spends an attempt; \
    pass --circuit-breaker to make records wait until the outage ends";
/// How often the turns of the running commands are checked for a cancellation.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The script, and the processes that are running it.
#[derive(Debug)]
pub(super) struct Commands {
    script: String,
    timeout: Option<Duration>,
    processes: Arc<Processes>,
    running: Mutex<Running>,
    breaker_hint: Once,
    consumer: OnceLock<Handle>,
}

#[derive(Debug, Default)]
struct Running {
    commands: Vec<Started>,
    is_shutting_down: bool,
    /// The commands that the shutdown has ended.
    interrupted: usize,
}

#[derive(Debug)]
struct Started {
    claim: Claim,
    turn: TurnId,
    group: Group,
    /// It was killed, because its turn was cancelled.
    is_cancelled: bool,
}

enum Ended {
    Exited(ExitStatus),
    /// Whatever its exit code was.
    TimedOut(Duration),
    Cancelled,
}

impl Commands {
    pub(super) fn new(script: &str, timeout: Option<Duration>) -> Result<Self, CliError> {
        let processes =
            Processes::new().map_err(|e| format!("cannot run `{script}`: cannot start sh: {e}"))?;
        Ok(Self {
            script: script.to_owned(),
            timeout,
            processes,
            running: Mutex::default(),
            breaker_hint: Once::new(),
            consumer: OnceLock::new(),
        })
    }

    /// Starts a thread that ends the commands of cancelled turns, because the consumer cannot cancel a turn that
    /// blocks its thread. Call it before the consumer runs.
    pub(super) fn watch(self: &Arc<Self>, consumer: Handle) -> Result<(), CliError> {
        self.consumer.get_or_init(|| consumer);
        let commands = Arc::downgrade(self);
        let watch = move || {
            while commands.upgrade().inspect(|commands| commands.kill_cancelled()).is_some() {
                thread::sleep(CHECK_EVERY);
            }
        };
        thread::Builder::new().spawn(watch).map_err(|e| format!("cannot start a thread: {e}"))?;
        Ok(())
    }

    /// Blocks until the command has exited.
    pub(super) fn run(&self, turn: &Turn, has_breaker: bool) -> Verdict {
        let halt = |cause: String| {
            let script = &self.script;
            Verdict::Halt(Halt::Error(format!(
                "cannot run `{script}`: {cause}; nothing was skipped"
            )))
        };
        let status = match self.wait_for(turn) {
            Ok(Some(Ended::Exited(status))) => status,
            Ok(Some(Ended::TimedOut(limit))) => {
                let cause = format!(
                    "the command ran for longer than its --timeout of {limit:?}; if it needs more time, raise that or \
                     `turn_timeout`"
                );
                return Verdict::Failed(Failure::transient(cause));
            }
            // The partition's owner runs the record again.
            Ok(Some(Ended::Cancelled)) => {
                return Verdict::Failed(Failure::postpone(Duration::ZERO));
            }
            // The process is exiting. A killed command has no verdict, so its turn stays open.
            Ok(None) => loop {
                thread::park();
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
            Some(UNAVAILABLE) => {
                if !has_breaker {
                    self.breaker_hint.call_once(|| note(&NO_BREAKER));
                }
                Verdict::Failed(Failure::unavailable(cause()))
            }
            Some(126) => halt("a program is not executable (exit code 126)".to_owned()),
            Some(127) => halt("a program was not found (exit code 127)".to_owned()),
            _ => Verdict::Failed(Failure::transient(cause())),
        }
    }

    /// Ends the running commands and their children, and starts no more.
    pub(super) fn stop(&self) {
        self.processes.stop();
    }

    pub(super) fn begin_shutdown(&self) {
        self.running().is_shutting_down = true;
    }

    /// Ends the commands of partitions that another member is about to get. The consumer ignores their verdicts.
    /// Commands that were handed over keep running until their turns are cancelled.
    pub(super) fn revoke(&self, claims: &[Claim]) {
        let mut running = self.running();
        let revoked = running.commands.iter().filter(|it| claims.contains(&it.claim));
        let ended = revoked.filter(|it| !self.is_handed_over(it.turn));
        let groups: Vec<_> = ended.map(|it| it.group).collect();
        if running.is_shutting_down {
            running.interrupted += groups.len();
            drop(running);
            terminate(&groups);
        } else {
            // A grace period could outlast the rebalance, and a lost partition may have a new owner already.
            kill(&groups);
        }
    }

    /// How many commands a shutdown has ended.
    pub(super) fn interrupted(&self) -> usize {
        self.running().interrupted
    }

    fn is_handed_over(&self, turn: TurnId) -> bool {
        self.consumer.get().is_some_and(|consumer| consumer.extension().is_handed_over(turn))
    }

    /// Kills the commands whose keys another member may soon run. A grace period could outlast the lease.
    fn kill_cancelled(&self) {
        let Some(consumer) = self.consumer.get().map(Handle::extension) else { return };
        let running = &mut *self.running();
        for command in running.commands.iter_mut().filter(|command| !command.is_cancelled) {
            let turn = command.turn;
            if consumer.is_expired(turn)
                || consumer.is_handed_over(turn) && consumer.is_cancelling(turn)
            {
                command.is_cancelled = true;
                running.interrupted += usize::from(running.is_shutting_down);
                kill(&[command.group]);
            }
        }
    }

    fn running(&self) -> MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` after [`stop`](Self::stop).
    fn wait_for(&self, turn: &Turn) -> io::Result<Option<Ended>> {
        let Some(mut process) = self.processes.start(&mut self.command(turn))? else {
            return Ok(None);
        };
        let (group, (exited, has_exited)) = (process.group(), mpsc::channel::<()>());
        let started = Started { claim: turn.claim(), turn: turn.id(), group, is_cancelled: false };
        self.running().commands.push(started);
        let end_after = move |limit: Duration| {
            let is_late = has_exited.recv_timeout(limit) == Err(RecvTimeoutError::Timeout);
            is_late.then(|| {
                let (key, partition) = (names::of_group(turn.group()), turn.partition().partition);
                let place = format!("key {key}, offset {partition}:{}", turn.offset());
                note(&format!("{place}: ending the command, which has run for {limit:?}"));
                terminate(&[group]);
                limit
            })
        };
        let ended = thread::scope(|scope| {
            let spawn =
                |limit| thread::Builder::new().spawn_scoped(scope, move || end_after(limit));
            // Dropped before the scope waits for the timer, also after an error.
            let (exited, timer) = (exited, self.timeout.map(spawn).transpose()?);
            let status = process.run(turn.payload())?;
            drop(exited);
            let timeout = timer.and_then(|timer| timer.join().ok().flatten());
            Ok(timeout.map_or(Ended::Exited(status), Ended::TimedOut))
        });
        let succeeded = matches!(&ended, Ok(Ended::Exited(status)) if status.success());
        let is_killed = |it: &Started| it.group == group && it.is_cancelled;
        let is_cancelled = !succeeded && self.running().commands.iter().any(is_killed);
        // The children of a cancelled command were killed with it, and the key must not wait until they are reaped.
        let is_judged = self.processes.finish(&process, !succeeded && !is_cancelled);
        self.running().commands.retain(|it| it.group != group);
        let ended = if is_cancelled { Ok(Ended::Cancelled) } else { ended };
        if is_judged { ended.map(Some) } else { Ok(None) }
    }

    fn command(&self, turn: &Turn) -> Command {
        let mut command = processes::shell(&self.script);
        command
            .env_remove(TOKEN_VARIABLE)
            .env_remove(http::TOKEN_VARIABLE)
            .env_remove(http::SECRET_VARIABLE)
            .env("PROCESSION_LOG", &*turn.log_name())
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
        command
    }
}
