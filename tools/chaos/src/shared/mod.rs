//! Two producer and three consumer processes on one shared file log, which is resized while they are
//! killed and stopped.

mod contents;
mod process;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use clap::ValueEnum as _;
use fastrand::Rng;
use indicatif::ProgressBar;
use procession_core::BoxError;
use procession_ordercheck::{Event, Recorder};

use self::contents::Contents;
use self::process::Role;
pub(crate) use self::process::{Args, live};
use crate::compare::compare;
use crate::driver::empty;
use crate::history::{CombinedHistory, mark};
use crate::interrupt::Interrupt;
use crate::merge::{self, Part, Seen, member_name};
use crate::process::{End, Process, arguments};
use crate::verdict::{Done, Judged, Verdict};
use crate::{clock, sink};

/// The options of a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Shared {
    /// How many producer and consumer processes to kill
    #[arg(long, default_value_t = 100)]
    kills: u64,
    /// Seeds the faults and the load; random unless given
    #[arg(long)]
    seed: Option<u64>,
    /// An empty or new folder, which is kept; a temporary one unless given
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// The processes that run at any time, with the index of each producer.
const ROLES: [(Role, u32); 5] = [
    (Role::Producer, 0),
    (Role::Producer, 1),
    (Role::Consumer, 0),
    (Role::Consumer, 0),
    (Role::Consumer, 0),
];
const RESIZES: [u32; 3] = [6, 16, 3];
/// A process fails the run if it does not exit within this time.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Runs, prints the verdict, and returns whether it passed.
///
/// # Errors
/// If the test could not run, or the history could not be checked.
pub(crate) fn run(args: &Shared) -> Result<bool, BoxError> {
    let seed = args.seed.unwrap_or_else(|| Rng::new().u64(..1 << 32));
    println!("seed={seed}");
    let temporary = tempfile::Builder::new().prefix("procession-chaos-").tempdir()?;
    let folder = empty(args.dir.as_deref().unwrap_or_else(|| temporary.path()))?;
    let mut driver = Driver::new(&folder, seed)?;
    driver.drive(args.kills)?;
    let verdict = driver.judge()?;
    println!("{verdict}");
    if args.dir.is_none() && !verdict.is_good() {
        eprintln!("the files are kept in {}", temporary.keep().display());
    }
    Ok(verdict.is_good())
}

struct Driver<'a> {
    folder: &'a Path,
    random: Rng,
    /// The history of the driver and the sink.
    recorder: Recorder,
    sink: SocketAddr,
    parts: Vec<Part>,
    done: Done,
    primaries_killed: u64,
}

struct Running {
    process: Process,
    number: u64,
    primary: bool,
}

impl<'a> Driver<'a> {
    fn new(folder: &'a Path, seed: u64) -> Result<Self, BoxError> {
        let path = folder.join("driver.jsonl");
        let recorder = Recorder::create(&path)?.unbuffered().by_clock(clock::now);
        let sink = sink::serve(&recorder, std::sync::Arc::default())?;
        let parts = vec![Part { path, member: String::new(), since: 0, skipped: 0 }];
        let (random, done) = (Rng::with_seed(seed), Done::default());
        Ok(Self { folder, random, recorder, sink, parts, done, primaries_killed: 0 })
    }

    fn drive(&mut self, kills: u64) -> Result<(), BoxError> {
        let (mut interrupt, bar) = (Interrupt::listen()?, ProgressBar::new(kills));
        let running = ROLES.into_iter().map(|(role, value)| self.start(role, value));
        let mut running = running.collect::<Result<Vec<_>, _>>()?;
        let mut resized = 0;
        for kill in 0..kills {
            if interrupt.wait(self.millis(50..700)) || !self.done.failures.is_empty() {
                break;
            }
            // The resizes divide the run into equal parts.
            while resized < kill * (RESIZES.len() as u64 + 1) / kills {
                self.resize(RESIZES[resized as usize])?;
                resized += 1;
            }
            if kill % 5 == 0 {
                // Shorter than a lease, so no partition may move.
                let stopped = &running[self.random.usize(..ROLES.len())].process;
                stopped.stop()?;
                thread::sleep(self.millis(50..500));
                stopped.go_on()?;
                self.done.stops += 1;
            }
            for one in &mut running {
                one.primary |= one.process.heard("primary", Duration::ZERO, || true);
            }
            let primary = running.iter().position(|one| one.primary).filter(|_| kill % 3 == 0);
            let index = primary.unwrap_or_else(|| self.random.usize(..ROLES.len()));
            let killed = running.remove(index);
            self.primaries_killed += u64::from(killed.primary);
            self.ended(killed.number, killed.process.kill()?);
            self.done.kills += 1;
            running.insert(index, self.start(ROLES[index].0, ROLES[index].1)?);
            bar.inc(1);
        }
        bar.finish_and_clear();
        running.iter_mut().for_each(|one| one.process.ask_to_end());
        for one in running {
            self.ended(one.number, one.process.ends_within(TIMEOUT)?);
        }
        let drain = self.start(Role::Drain, 0)?;
        self.ended(drain.number, drain.process.ends_within(TIMEOUT)?);
        Ok(())
    }

    /// The first process is killed during its resize, and the second repeats it.
    fn resize(&mut self, partitions: u32) -> Result<(), BoxError> {
        let mut first = self.start(Role::Resize, partitions)?;
        first.process.heard("resizing", TIMEOUT, || false);
        thread::sleep(self.millis(0..5));
        self.ended(first.number, first.process.kill()?);
        let second = self.start(Role::Resize, partitions)?;
        self.ended(second.number, second.process.ends_within(TIMEOUT)?);
        Ok(())
    }

    fn start(&mut self, role: Role, value: u32) -> Result<Running, BoxError> {
        self.done.lives += 1;
        let number = self.done.lives;
        let path = self.folder.join(format!("life-{number}.jsonl"));
        mark(&path, 0, number)?;
        let mut rest = vec![format!("--sink={}", self.sink), format!("--value={value}")];
        rest.extend(role.to_possible_value().map(|role| format!("--role={}", role.get_name())));
        let arguments = arguments(&self.log(), &path, number, self.random.u64(..), rest);
        let (member, since) = (member_name(number), clock::now());
        self.parts.push(Part { path, member, since, skipped: 1 });
        Ok(Running { process: Process::start("shared-life", &arguments)?, number, primary: false })
    }

    fn ended(&mut self, number: u64, end: End) {
        if end != End::InOrder {
            self.recorder.write(&Event::Crash { member: member_name(number) });
        }
        if let End::Failed(why) = end {
            self.done.failures.push(format!("life {number}: {why}"));
        }
    }

    fn judge(self) -> Result<Verdict, BoxError> {
        self.recorder.flush()?;
        let log = self.log();
        let contents = Contents::read(&log)?;
        let mut history = CombinedHistory::of_resized_log(&self.folder.join("history.jsonl"))?;
        let moves = contents.add_to(&mut history)?;
        let mut seen = Seen::default();
        merge::join(self.parts, &[], &mut history, &mut seen)?;
        let (report, tally) = history.finish()?;
        let difference = compare(&log, &tally.stored, false)?;
        let mut done = self.done;
        done.failures.extend(contents.faults().into_iter().take(20));
        if seen.fenced > 0 {
            done.failures.push(format!("{} turns outlived their claim", seen.fenced));
        }
        done.faults = vec![("primaries_killed", self.primaries_killed), ("moves", moves)];
        done.needed = vec![("killed primary", self.primaries_killed), ("moved group", moves)];
        Ok(Verdict { done, judged: vec![Judged { report, tally, difference }] })
    }

    fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    fn millis(&mut self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.random.u64(range))
    }
}
