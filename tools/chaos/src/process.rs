//! A life as its driver sees it: started, listened to, signalled, waited for.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// How a life ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// By our signal.
    Killed,
    /// By itself and well.
    InOrder,
    /// By itself, otherwise: what it said, or how it ended.
    Failed(String),
}

/// A process that lives. Dropped, it is killed.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    input: Option<ChildStdin>,
    says: Receiver<String>,
    failed: Option<String>,
}

impl Process {
    /// Starts this program again, as a life: of this kind, with these arguments.
    pub(crate) fn start(kind: &str, args: &[String]) -> io::Result<Self> {
        let mut child = Command::new(myself()?)
            .arg(kind)
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // Ctrl-C is for the driver alone.
            .process_group(0)
            .spawn()?;
        let (say, says) = mpsc::channel();
        if let Some(output) = child.stdout.take() {
            thread::spawn(move || {
                for line in BufReader::new(output).lines().map_while(Result::ok) {
                    if say.send(line).is_err() {
                        return;
                    }
                }
            });
        }
        let input = child.stdin.take();
        Ok(Self { child, input, says, failed: None })
    }

    /// Waits until it says this word. `false` if it ends before, or says nothing for so long, or
    /// `stop` says that nobody wants to know any more.
    pub(crate) fn heard(
        &mut self,
        word: &str,
        most: Duration,
        mut stop: impl FnMut() -> bool,
    ) -> bool {
        let until = Instant::now() + most;
        loop {
            match self.says.recv_timeout(Duration::from_millis(20)) {
                Ok(line) if line == word => return true,
                Ok(line) => self.note(&line),
                Err(RecvTimeoutError::Timeout) if Instant::now() < until && !stop() => {}
                Err(_) => return false,
            }
        }
    }

    /// Asks it to end in order.
    pub(crate) fn ask_to_end(&mut self) {
        if let Some(input) = &mut self.input {
            // If it is gone, its end says so.
            let _ = writeln!(input, "end");
        }
    }

    /// SIGSTOP.
    pub(crate) fn stop(&self) -> io::Result<()> {
        self.signal(Signal::STOP)
    }

    /// SIGCONT.
    pub(crate) fn go_on(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Whether it has ended by itself, or is about to.
    pub(crate) fn has_ended(&mut self) -> io::Result<bool> {
        Ok(self.failed.is_some() || self.child.try_wait()?.is_some())
    }

    /// SIGKILL, unless it has ended; how it ended.
    pub(crate) fn kill(mut self) -> io::Result<End> {
        self.child.kill()?;
        self.wait()
    }

    /// How it ends by itself; after so long it is killed, and that is a failure.
    pub(crate) fn ends_within(mut self, most: Duration) -> io::Result<End> {
        let until = Instant::now() + most;
        let mut late = false;
        loop {
            match self.says.recv_timeout(Duration::from_millis(20)) {
                Ok(line) => self.note(&line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) if Instant::now() < until => {}
                Err(RecvTimeoutError::Timeout) => {
                    late = true;
                    self.child.kill()?;
                    break;
                }
            }
        }
        match self.wait()? {
            End::Killed if late => {
                Ok(End::Failed(format!("did not end within {} s", most.as_secs())))
            }
            end => Ok(end),
        }
    }

    fn wait(&mut self) -> io::Result<End> {
        let status = self.child.wait()?;
        while let Ok(line) = self.says.recv() {
            self.note(&line);
        }
        Ok(end(status, self.failed.take()))
    }

    fn note(&mut self, line: &str) {
        if let Some(why) = line.strip_prefix("failed ") {
            self.failed = Some(why.to_owned());
        }
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It has ended already, unless an error came in between.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// This very program, also when its file was replaced by a newer build meanwhile.
fn myself() -> io::Result<PathBuf> {
    let this = Path::new("/proc/self/exe");
    if this.exists() { Ok(this.to_owned()) } else { std::env::current_exe() }
}

fn end(status: ExitStatus, failed: Option<String>) -> End {
    const KILL: i32 = 9;
    match failed {
        Some(why) => End::Failed(why),
        None if status.success() => End::InOrder,
        None if status.signal() == Some(KILL) => End::Killed,
        None => End::Failed(format!("ended by itself: {status}")),
    }
}

/// The arguments of a life.
pub(crate) fn arguments(
    log: &Path,
    history: &Path,
    number: u64,
    seed: u64,
    rest: Vec<String>,
) -> Vec<String> {
    let mut args = vec![
        format!("--log={}", log.display()),
        format!("--history={}", history.display()),
        format!("--number={number}"),
        format!("--seed={seed}"),
    ];
    args.extend(rest);
    args
}
