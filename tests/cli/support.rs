//! Runs the binary in a temporary folder.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession::file::OpenOptions;
use procession::{AbsentKey, FileLog, Producer, Record};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, waitpid};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) struct Folder(TempDir);

impl Folder {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Opens a log with one partition in this process.
    pub(crate) fn open(&self, log: &str) -> FileLog {
        self.options(log).open_blocking().unwrap()
    }

    pub(crate) fn options(&self, log: &str) -> OpenOptions {
        FileLog::open(self.path(log)).partitions(1).segment_bytes(4 << 20)
    }

    pub(crate) fn send(&self, log: &str, records: &[(&str, &str)]) {
        let record =
            |(key, payload): &(&str, &str)| Record::new((*key).to_owned(), (*payload).to_owned());
        self.append(log, records.iter().map(record));
    }

    pub(crate) fn append(&self, log: &str, records: impl IntoIterator<Item = Record>) {
        let log = self.open(log);
        let producer = Producer::builder(log.clone()).absent_key(AbsentKey::Serial).build();
        let sends: Vec<_> = records.into_iter().map(|record| producer.send(record)).collect();
        block_on(futures::future::try_join_all(sends)).unwrap();
        block_on(log.close()).unwrap();
    }

    /// `words` are separated by spaces, but all that follows ` --exec ` is one argument.
    pub(crate) fn command(&self, words: &str) -> Command {
        let (words, script) =
            words.split_once(" --exec ").map_or((words, None), |(a, b)| (a, Some(b)));
        let mut command = Command::new(env!("CARGO_BIN_EXE_procession"));
        command
            .args(words.split(' '))
            .args(script.into_iter().flat_map(|script| ["--exec", script]))
            .current_dir(self.0.path());
        command
    }

    pub(crate) fn start(&self, words: &str) -> Running {
        let mut child = self
            .command(words)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        Running { out: child.stdout.take().map(BufReader::new), child: Some(child) }
    }

    /// Also checks that no terminal escape is printed.
    #[track_caller]
    pub(crate) fn run(&self, words: &str) -> Ended {
        let ended = self.start(words).wait();
        assert!(!ended.out.contains('\x1b') && !ended.err.contains('\x1b'), "{words}: {ended:?}");
        ended
    }

    #[track_caller]
    pub(crate) fn ok(&self, words: &str) -> String {
        println!("$ procession {words}");
        self.run(words).ok()
    }

    /// These fields of the only line of JSON.
    #[track_caller]
    pub(crate) fn fields(&self, words: &str, fields: &str) -> Value {
        let line: Value = serde_json::from_str(&self.ok(&format!("{words} --json"))).unwrap();
        fields
            .split(' ')
            .map(|field| line.pointer(&format!("/{field}")).cloned().unwrap())
            .collect()
    }

    #[track_caller]
    pub(crate) fn refuses(&self, words: &str, code: i32, message: &str) {
        let ended = self.run(words);
        assert!(ended.code == Some(code) && ended.err.contains(message), "{words}: {ended:?}");
    }

    pub(crate) fn pipe(&self, input: impl AsRef<[u8]>, words: &str) -> Ended {
        let mut running = self.start(words);
        running.write(input);
        running.wait()
    }
}

/// Killed if the test fails before it has ended.
pub(crate) struct Running {
    child: Option<Child>,
    out: Option<BufReader<ChildStdout>>,
}

impl Running {
    pub(crate) fn id(&self) -> u32 {
        self.child.as_ref().unwrap().id()
    }

    pub(crate) fn write(&mut self, input: impl AsRef<[u8]>) {
        // The process may exit before it has read everything.
        let _ = self.child.as_mut().unwrap().stdin.as_mut().unwrap().write_all(input.as_ref());
    }

    pub(crate) fn line(&mut self) -> String {
        self.out.as_mut().unwrap().lines().next().expect("a line of output").unwrap()
    }

    pub(crate) fn wait_for_output(&mut self) {
        self.out.as_mut().unwrap().fill_buf().unwrap();
    }

    pub(crate) fn close_output(&mut self) {
        self.out = None;
    }

    /// Signals its process group, as a terminal does.
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process_group(Pid::from_child(self.child.as_ref().unwrap()), signal).unwrap();
    }

    /// Sends SIGSTOP, and waits until it has taken effect.
    pub(crate) fn stop(&self) {
        self.signal(Signal::STOP);
        waitpid(Some(Pid::from_child(self.child.as_ref().unwrap())), WaitOptions::UNTRACED)
            .unwrap();
    }

    /// Waits for the exit without closing standard input.
    pub(crate) fn wait_with_open_input(mut self) -> Ended {
        let _input = self.child.as_mut().unwrap().stdin.take();
        self.wait()
    }

    pub(crate) fn wait(mut self) -> Ended {
        drop(self.child.as_mut().unwrap().stdin.take());
        let out = self.out.take().map(|out| std::io::read_to_string(out).unwrap());
        let output = self.child.take().unwrap().wait_with_output().unwrap();
        let err = String::from_utf8(output.stderr).unwrap();
        Ended { code: output.status.code(), out: out.unwrap_or_default(), err }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Ended {
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    /// The output of a `consume --until-end` that has parked a record or stored a dead letter.
    #[track_caller]
    pub(crate) fn set_aside(self) -> String {
        assert_eq!(self.code, Some(3), "{self:?}");
        self.out
    }

    #[track_caller]
    pub(crate) fn json(self) -> Vec<Value> {
        self.ok().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// One string field of each line of JSON.
    #[track_caller]
    pub(crate) fn column(self, name: &str) -> Vec<String> {
        self.json().iter().map(|line| line[name].as_str().unwrap().to_owned()).collect()
    }

    #[track_caller]
    pub(crate) fn fails(&self, parts: &[&str]) {
        assert_eq!(self.code, Some(1), "{self:?}");
        assert!(parts.iter().all(|part| self.err.contains(part)), "{parts:?}: {self:?}");
    }
}

#[track_caller]
pub(crate) fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        thread::sleep(Duration::from_millis(10));
    }
}
