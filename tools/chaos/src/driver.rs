//! Runs one worker after another, each with a fault, then one without faults, and checks the result.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::ValueEnum as _;
use fastrand::Rng;
use indicatif::{ProgressBar, ProgressStyle};
use procession_core::{BoxError, ErrorKind};
use procession_file::FileLog;

use crate::compare::{Difference, compare};
use crate::faults::{Fault, FaultSchedule};
use crate::history::CombinedHistory;
use crate::interrupt::Interrupt;
use crate::process::{End, Process, arguments};
use crate::verdict::{Done, Judged, Verdict};
use crate::workdir::Workdir;
use crate::worker::Plant;

/// What a run is to be.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct File {
    /// How long, in seconds, until the calm at the end; longer until a kill, a stop, a full disk and
    /// a kill in recovery were met, and up to a minute longer until every kind of failure occurred
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Of the faults of lives, their moments and their load; random unless given
    #[arg(long)]
    seed: Option<u64>,
    /// Where the combined history goes; into the folder unless given
    #[arg(long)]
    out: Option<PathBuf>,
    /// An empty or new folder, which is kept; a temporary one unless given
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Let the log remove finished segments above so many bytes; without it everything is kept, and
    /// all of it compared in the end
    #[arg(long, value_name = "BYTES")]
    retain_bytes: Option<u64>,
    /// Tell of each life on standard error
    #[arg(long, short)]
    verbose: bool,
    #[arg(long, hide = true)]
    plant: Option<Plant>,
    /// It has a mount namespace of its own already.
    #[arg(long, hide = true)]
    pub(crate) alone: bool,
}

/// A life that does not open its log, or end when asked to, within this time has failed.
const PATIENCE: Duration = Duration::from_secs(60);
/// The same for the calm life, which has a backlog to work off.
const CALM_PATIENCE: Duration = Duration::from_secs(300);
/// For a refusal on a full disk, where segments are removed and used again.
const RETAINING_PATIENCE: Duration = Duration::from_secs(3);

/// Runs, prints the verdict, and says whether it is good.
///
/// # Errors
/// If the run could not take place, or the history could not be judged.
pub(crate) fn run(args: &File) -> Result<bool, BoxError> {
    let seed = args.seed.unwrap_or_else(|| Rng::new().u64(..1 << 32));
    println!("seed={seed}");
    let interrupt = Interrupt::listen()?;
    let mut temporary = None;
    let folder = match &args.dir {
        Some(dir) => empty(dir)?,
        None => temporary
            .insert(tempfile::Builder::new().prefix("procession-chaos-").tempdir()?)
            .path()
            .to_owned(),
    };
    let out = args.out.clone().unwrap_or_else(|| folder.join("history.jsonl"));
    let (workdir, mounted) = Workdir::prepare(&folder, (64 + 2 * args.seconds) << 20)?;
    let mut done = Done::default();
    match mounted {
        Ok(kind) => println!("disk={kind}"),
        Err(why) => {
            let why = format!("full disk: {why}");
            eprintln!("SKIPPED {why}");
            done.skipped.push(why);
        }
    }
    let history = CombinedHistory::begin(&out, workdir.life())?;
    let bar = ProgressBar::new(args.seconds)
        .with_style(ProgressStyle::with_template("{bar:30} {pos}/{len} s  {msg}")?);
    let random = Rng::with_seed(seed ^ 0x5eed);
    let full_disks = 0;
    let mut driver = Driver { args, workdir, history, done, full_disks, random, interrupt, bar };
    driver.drive(FaultSchedule::new(seed))?;
    let verdict = driver.judge()?;
    println!("{verdict}");
    if let (Some(temporary), false) = (temporary, verdict.is_good()) {
        eprintln!("kept for a look: {}", temporary.keep().display());
    }
    Ok(verdict.is_good())
}

pub(crate) fn empty(dir: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(dir)?;
    if fs::read_dir(dir)?.next().is_some() {
        let why = format!("{} is not empty: a run begins with a new log", dir.display());
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
    }
    dir.canonicalize()
}

struct Driver<'a> {
    args: &'a File,
    workdir: Workdir,
    history: CombinedHistory,
    done: Done,
    /// Times that sends were refused since the disk was full.
    full_disks: u64,
    random: Rng,
    interrupt: Interrupt,
    bar: ProgressBar,
}

impl Driver<'_> {
    fn drive(&mut self, mut schedule: FaultSchedule) -> Result<(), BoxError> {
        let began = Instant::now();
        let time = Duration::from_secs(self.args.seconds);
        while began.elapsed() < time
            || !schedule.has_covered_required_faults()
            || began.elapsed() < time + PATIENCE && !self.has_coverage()
        {
            if self.interrupt.is_hit() || !self.done.failures.is_empty() {
                break;
            }
            let fault = schedule.draw();
            self.tell(began.elapsed(), fault.name());
            self.live(fault)?;
        }
        self.workdir.make_room()?;
        self.tell(began.elapsed(), "calm");
        let process = self.begin(true)?;
        let end = process.ends_within(CALM_PATIENCE)?;
        self.end(end)?;
        self.bar.finish_and_clear();
        Ok(())
    }

    /// Whether every event that the verdict requires has occurred. This takes longer on a busy machine.
    fn has_coverage(&self) -> bool {
        let tally = &self.history.tally;
        let counts = [tally.handoffs, tally.retries, tally.panics, tally.released, tally.removed];
        // Retention removes nothing until the log has outgrown its limit by a segment or two.
        let records_min = self.args.retain_bytes.map_or(0, |bytes| bytes / 150);
        !counts.contains(&0) && tally.isolations > 0 && tally.records() >= records_min
    }

    fn live(&mut self, fault: Fault) -> Result<(), BoxError> {
        let mut life = self.begin(false)?;
        let end = match fault {
            Fault::AtStart(time) => {
                self.interrupt.wait(time);
                life.kill()?
            }
            Fault::InRecovery(time) => {
                life.heard("opening", PATIENCE, || false);
                self.interrupt.wait(time);
                life.kill()?
            }
            _ if !life.heard("open", PATIENCE, || false) => match life.kill()? {
                End::Killed => End::Failed("it did not open the log in time".to_owned()),
                end => end,
            },
            fault => {
                // The life before may have left the disk full: opening needs no room.
                self.workdir.make_room()?;
                self.at_work(fault, life)?
            }
        };
        self.end(end)
    }

    /// With the log open.
    fn at_work(&mut self, fault: Fault, mut life: Process) -> Result<End, BoxError> {
        match fault {
            Fault::AtStart(time) | Fault::InRecovery(time) | Fault::AtWork(time) => {
                self.interrupt.wait(time);
            }
            Fault::Stopped(before, time) | Fault::KilledWhileStopped(before, time) => {
                self.interrupt.wait(before);
                life.stop()?;
                self.done.stops += 1;
                self.try_the_lock();
                self.interrupt.wait(time);
                if matches!(fault, Fault::Stopped(..)) {
                    life.go_on()?;
                    self.interrupt.wait(time);
                }
            }
            Fault::FullDisk(time) | Fault::KilledOnFullDisk(time) => {
                self.fill(&mut life)?;
                if matches!(fault, Fault::FullDisk(_)) {
                    self.interrupt.wait(time / 2);
                    self.workdir.make_room()?;
                }
                self.interrupt.wait(time);
            }
            Fault::InOrder(time) => {
                self.interrupt.wait(time);
                life.ask_to_end();
                return Ok(life.ends_within(PATIENCE)?);
            }
            Fault::WhileEnding(time, after) => {
                self.interrupt.wait(time);
                life.ask_to_end();
                self.interrupt.wait(after);
            }
        }
        Ok(life.kill()?)
    }

    /// Until a send is refused.
    fn fill(&mut self, life: &mut Process) -> Result<(), BoxError> {
        if !self.workdir.can_fill() {
            self.interrupt.wait(Duration::from_millis(500));
            return Ok(());
        }
        let mut failed = None;
        let (workdir, interrupt) = (&mut self.workdir, &mut self.interrupt);
        // A log that removes what is finished may find room there for ever.
        let retains = self.args.retain_bytes.is_some();
        let patience = if retains { RETAINING_PATIENCE } else { PATIENCE };
        let refused = life.heard("full", patience, || {
            // Whatever the log gives up, another file takes.
            failed = workdir.fill().err();
            failed.is_some() || interrupt.is_hit()
        });
        match failed {
            Some(error) => return Err(error.into()),
            None if refused => self.full_disks += 1,
            None if retains || self.interrupt.is_hit() => {}
            // Its end will say why.
            None if life.has_ended()? => {}
            None => self.done.failures.push("no send was refused on a full disk".to_owned()),
        }
        Ok(())
    }

    /// A process that stands still keeps its log to itself.
    fn try_the_lock(&mut self) {
        match FileLog::open(self.workdir.log()).open_blocking() {
            Err(error) if error.kind() == ErrorKind::Locked => {}
            Err(error) => self.done.failures.push(format!("beside a stopped process: {error}")),
            Ok(_) => self.done.failures.push("a second writer opened the log".to_owned()),
        }
    }

    fn begin(&mut self, calm: bool) -> Result<Process, BoxError> {
        self.done.lives += 1;
        let number = self.done.lives;
        let history = self.history.next_life(number)?;
        let (log, seed) = (self.workdir.log(), self.random.u64(..));
        let mut rest = Vec::new();
        if calm {
            rest.push("--calm".to_owned());
        }
        rest.extend(self.args.retain_bytes.map(|bytes| format!("--retain-bytes={bytes}")));
        let plant = self.args.plant.and_then(|plant| plant.to_possible_value());
        rest.extend(plant.map(|plant| format!("--plant={}", plant.get_name())));
        Ok(Process::start("life", &arguments(&log, history, number, seed, rest))?)
    }

    fn end(&mut self, end: End) -> Result<(), BoxError> {
        let killed = end != End::InOrder;
        self.done.kills += u64::from(end == End::Killed);
        if let End::Failed(why) = end {
            self.done.failures.push(format!("life {}: {why}", self.done.lives));
        }
        Ok(self.history.take_life(killed)?)
    }

    fn judge(self) -> Result<Verdict, BoxError> {
        let Self { args, workdir, history, mut done, full_disks, .. } = self;
        let (report, tally) = history.finish()?;
        let difference = compare(&workdir.log(), &tally.stored, args.retain_bytes.is_some())
            .unwrap_or_else(|error| {
                done.failures.push(format!("read the log in the end: {error}"));
                Difference::default()
            });
        // What retention gives back may do for all that is sent.
        let excused = !done.skipped.is_empty() || difference.trimmed > 0;
        done.needed = vec![
            ("full disk", full_disks + u64::from(excused)),
            ("release", tally.released),
            ("isolated group", tally.isolations),
        ];
        done.faults = vec![("full_disks", full_disks)];
        Ok(Verdict { done, judged: vec![Judged { report, tally, difference }] })
    }

    fn tell(&self, at: Duration, what: &str) {
        let (life, records) = (self.done.lives + 1, self.history.tally.records());
        let line = format!("life {life}: {what} · {records} records · {} kills", self.done.kills);
        self.bar.set_position(at.as_secs());
        if self.args.verbose {
            self.bar.suspend(|| eprintln!("{:>7.2} s  {line}", at.as_secs_f64()));
        }
        self.bar.set_message(line);
    }
}
