//! The same on Kafka: members and producers, each a process, on topics of a real broker that goes
//! away and comes back.
//!
//! ```text
//!  supervisor.rs  starts the processes and injects their faults
//!  operator.rs    what is done to the broker and to topics meanwhile
//!  life.rs        one process: a member or a producer
//! ```

mod broker;
pub(crate) mod exactly_once;
mod faults;
mod life;
mod operator;
mod supervisor;
mod workload;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures::executor::block_on;
use indicatif::{ProgressBar, ProgressStyle};
use procession_core::{BoxError, Letters};

use self::broker::{Broker, Reached};
pub(crate) use self::life::{Life, live};
use self::life::{Plant, options};
use self::operator::Operator;
use self::supervisor::Supervisor;
use self::workload::{
    PARTITIONS_OF_LETTERS, Participant, ROLES, Role, Topic, letters_of, overflow_of,
};
use crate::compare::{Difference, Held, hold};
use crate::driver::empty;
use crate::history::CombinedHistory;
use crate::interrupt::Interrupt;
use crate::merge::{self, Seen};
use crate::verdict::{Judged, Verdict};
use crate::worker::{redrive_all, redrive_letters};

/// What a run is to be.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Kafka {
    /// How long, in seconds, until the calm at the end; longer until a kill and some stops were met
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
    /// Tell of each life on standard error
    #[arg(long, short)]
    verbose: bool,
    #[arg(long, hide = true)]
    plant: Option<Plant>,
}

/// A run goes on for so long at the most beyond its time to meet the required faults.
const LEAST_WITHIN: Duration = Duration::from_secs(180);
/// A required event that is missing from this many rounds no longer occurs, which is a fault.
const ROUNDS_MAX: u64 = 10;
/// A run of this length must isolate a group.
const ISOLATION_SECONDS: u64 = 20;
/// For the calm at the end, in which all is handled that is left.
const CALM_PATIENCE: Duration = Duration::from_secs(180);

/// Runs, prints the verdict, and says whether it is good.
///
/// # Errors
/// If the run could not take place, or the history could not be judged.
pub(crate) fn run(args: &Kafka) -> Result<bool, BoxError> {
    let Some(addresses) = std::env::var("PROCESSION_KAFKA").ok().filter(|at| !at.is_empty()) else {
        return Err(with_brokers("1").into());
    };
    let seed = args.seed.unwrap_or_else(|| Rng::new().u64(..1 << 32));
    println!("seed={seed}");
    let mut interrupt = Interrupt::listen()?;
    let mut temporary = None;
    let folder = match &args.dir {
        Some(dir) => empty(dir)?,
        None => temporary
            .insert(tempfile::Builder::new().prefix("procession-chaos-").tempdir()?)
            .path()
            .to_owned(),
    };
    let mut verdict =
        Run::begin(args, folder.clone(), addresses.clone(), seed)?.run(&mut interrupt)?;
    // Some required events depend on timing, and only the combined history shows whether they occurred.
    for round in 2..=ROUNDS_MAX {
        if verdict.is_good() || !verdict.is_sound() || interrupt.is_hit() {
            break;
        }
        let seed = seed.wrapping_add(round);
        println!("round {round} with seed={seed}; still missing: {}", verdict.lacks().join(", "));
        let folder = empty(&folder.join(format!("round-{round}")))?;
        verdict.add(Run::begin(args, folder, addresses.clone(), seed)?.run(&mut interrupt)?);
    }
    println!("{verdict}");
    if let (Some(temporary), false) = (temporary, verdict.is_good()) {
        eprintln!("kept for a look: {}", temporary.keep().display());
    }
    Ok(verdict.is_good())
}

/// Begins again as the command of a script that starts brokers for it, and stops them in the end.
/// Returns only if that cannot be.
fn with_brokers(count: &str) -> std::io::Error {
    let me = match std::env::current_exe() {
        Ok(me) => me,
        Err(error) => return error,
    };
    let arguments = std::env::args_os().skip(1);
    Command::new(broker::script())
        .args(["run", "--brokers", count, "--"])
        .arg(me)
        .args(arguments)
        .exec()
}

struct Run<'a> {
    args: &'a Kafka,
    /// What its topics and subscriptions are called.
    name: String,
    broker: Broker,
    /// What failed permanently.
    letters: Letters,
    supervisor: Supervisor,
}

impl<'a> Run<'a> {
    fn begin(
        args: &'a Kafka,
        folder: PathBuf,
        addresses: String,
        seed: u64,
    ) -> Result<Self, BoxError> {
        let broker = Broker::reach(addresses)?;
        // A broker may have seen the same seed before.
        let name = format!("chaos-{seed}-{}", Rng::new().u32(..));
        for topic in Topic::ALL {
            broker.create(&topic.of(&name), topic.partitions(), topic.properties())?;
        }
        broker.create(&letters_of(&name), PARTITIONS_OF_LETTERS, &[("retention.ms", "-1")])?;
        broker.create(&overflow_of(&name), 1, &[])?;
        let letters = options(&broker.addresses, &letters_of(&name)).connect_blocking()?;
        let mut supervisor = Supervisor::new(folder, seed)?;
        supervisor.arguments =
            vec![format!("--brokers={}", broker.addresses), format!("--run={name}")];
        (supervisor.plant, supervisor.verbose) = (args.plant, args.verbose);
        Ok(Self { args, name, broker, letters: Letters::new(letters), supervisor })
    }

    fn run(self, interrupt: &mut Interrupt) -> Result<Verdict, BoxError> {
        let mut operator = Operator::new(&self.broker, &self.name, &self.supervisor);
        let bar = ProgressBar::new(self.args.seconds)
            .with_style(ProgressStyle::with_template("{bar:30} {pos}/{len} s  {msg}")?);
        thread::scope(|scope| {
            let supervisor = &self.supervisor;
            for (seat, participant) in Participant::all().enumerate() {
                scope.spawn(move || supervisor.run(participant, seat as u64));
            }
            scope.spawn(|| operator.work());
            scope.spawn(|| {
                let wait = |time| supervisor.over.wait(time);
                if let Err(error) = redrive_letters(&self.letters, supervisor.seed, wait) {
                    supervisor.fail(format!("an order: {error:?}"));
                }
            });
            let began = Instant::now();
            let most = Duration::from_secs(self.args.seconds);
            while !supervisor.over.is_asked()
                && (began.elapsed() < most
                    || !supervisor.has_covered_required_faults()
                        && began.elapsed() < most + LEAST_WITHIN)
            {
                if interrupt.wait(Duration::from_millis(200)) {
                    break;
                }
                bar.set_position(began.elapsed().as_secs());
                let done = supervisor.done();
                bar.set_message(format!("{} lives, {} kills", done.lives, done.kills));
            }
            supervisor.over.ask();
        });
        bar.finish_and_clear();
        if self.args.plant == Some(Plant::Lost) {
            let role = &ROLES[0];
            self.broker.skip_to_the_end(&role.group(&self.name), &role.topic.of(&self.name))?;
        }
        self.calm()?;
        let (faults, needed) = (operator.faults(), operator.needed());
        self.judge(faults, needed)
    }

    /// Handles all records without new sends or membership changes, and redrives the failed ones to
    /// handlers that return no permanent failures.
    fn calm(&self) -> Result<(), BoxError> {
        let until = Instant::now() + CALM_PATIENCE;
        self.supervisor.calm.store(true, Ordering::Relaxed);
        block_on(redrive_all(&self.letters))?;
        thread::scope(|scope| {
            let drains = ROLES.iter().map(|role| scope.spawn(move || self.drain(role, until)));
            for drain in drains.collect::<Vec<_>>() {
                drain.join().map_err(|_| "a drain panicked")??;
            }
            Ok(())
        })
    }

    fn drain(&self, role: &'static Role, until: Instant) -> Result<(), BoxError> {
        let (group, topic) = (role.group(&self.name), role.topic.of(&self.name));
        let has_lag = |reached: &[Reached]| reached.iter().any(|reached| reached.lag() > 0);
        loop {
            let mut life = self.supervisor.begin(Participant::Member(role))?;
            let (reached, settled) = loop {
                let reached = self.broker.reached(&group, &topic)?;
                let settled = !has_lag(&reached) && !self.bring_back(&group)?;
                if settled || life.process.has_ended()? || Instant::now() > until {
                    break (reached, settled);
                }
                thread::sleep(Duration::from_millis(200));
            };
            self.supervisor.shut_down(life)?;
            if settled {
                return Ok(());
            }
            if Instant::now() > until {
                self.supervisor.fail(format!("\"{}\" did not drain: {reached:?}", role.name));
                return Ok(());
            }
            // It has ended, whatever that was: the next one goes on.
        }
    }

    /// Redrives the subscription's dead letters that have no redrive yet. Returns true if any are unfinished.
    fn bring_back(&self, group: &str) -> Result<bool, BoxError> {
        let mut waiting = block_on(self.letters.list())?;
        waiting.retain(|waiting| &*waiting.origin.subscription == group);
        for waiting in waiting.iter().filter(|waiting| !waiting.ordered) {
            block_on(self.letters.redrive(waiting))?;
        }
        Ok(!waiting.is_empty())
    }

    fn judge(
        self,
        faults: Vec<(&'static str, u64)>,
        needed: Vec<(&'static str, u64)>,
    ) -> Result<Verdict, BoxError> {
        let (mut seen, mut judged) = (Seen::default(), Vec::new());
        for topic in Topic::ALL {
            judged.push(self.judge_topic(topic, &mut seen)?);
        }
        let mut done = std::mem::take(&mut *self.supervisor.done());
        done.late_commits = Some(seen.late_commits);
        done.faults = faults;
        done.faults.extend([
            ("taken_from_stopped", seen.taken_from_stopped),
            ("fenced", seen.fenced),
            ("compacted", seen.compacted),
            ("parked_when_full", seen.parked_when_full),
        ]);
        done.needed = needed;
        done.needed.extend([
            ("partition taken from a stopped member", seen.taken_from_stopped),
            ("group parked since the commit metadata was full", seen.parked_when_full),
        ]);
        if self.args.seconds >= ISOLATION_SECONDS {
            let isolations = judged.iter().map(|judged| judged.tally.isolations).sum();
            done.needed.push(("isolated group", isolations));
        }
        if self.broker.state.is_none() {
            done.skipped.push("outages: PROCESSION_KAFKA_STATE is not set".to_owned());
        }
        Ok(Verdict { done, judged })
    }

    /// Reads the topic whole, joins what was told of it, and compares.
    fn judge_topic(&self, topic: Topic, seen: &mut Seen) -> Result<Judged, BoxError> {
        let log = options(&self.broker.addresses, &topic.of(&self.name)).connect_blocking()?;
        let held = hold(&log)?;
        let compacted: Vec<Held> = match topic {
            Topic::Compacted => held.iter().map(|(_, held)| held.clone()).collect(),
            _ => Vec::new(),
        };
        let out = self.args.out.clone();
        let out = out.unwrap_or_else(|| self.supervisor.folder.join("history.jsonl"));
        let mut history = CombinedHistory::of_topic(&match topic {
            Topic::Plain => out,
            _ => out.with_extension(format!("{}.jsonl", topic.name())),
        })?;
        merge::join(self.supervisor.history(topic).end()?, &compacted, &mut history, seen)?;
        let (report, tally) = history.finish()?;
        let (mut difference, nothing) = (Difference::default(), Held::new());
        let retains = topic != Topic::Plain;
        for (index, (start, held)) in held.iter().enumerate() {
            let told = tally.stored.get(&(index as i64)).unwrap_or(&nothing);
            let start = if retains { *start } else { 0 };
            difference.partition(index, start, told, held, retains);
        }
        Ok(Judged { report, tally, difference })
    }
}
