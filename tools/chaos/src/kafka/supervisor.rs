//! Starts a process in each seat, injects its fault and replaces it, until the time is up.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use clap::ValueEnum as _;
use fastrand::Rng;
use procession_core::BoxError;
use procession_ordercheck::{Event, Recorder};

use super::faults::{Fault, FaultSchedule};
use super::life::Plant;
use super::workload::{Participant, Topic};
use crate::history::mark;
use crate::merge::{Part, member_name};
use crate::process::{End, Process};
use crate::verdict::Done;
use crate::worker::Ending;
use crate::{clock, sink};

/// A life that does not join, or end when asked to, within this time has failed.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// Not each of them had a partition that others were there to take.
const STOPS_MIN: u64 = 4;

/// Until so many stopped members have lost a partition, faults wait for rebalances.
const TAKEOVERS_MIN: u64 = 2;
/// The longest wait for a rebalance, because the group's other members may be stopped too.
const REBALANCE_WITHIN: Duration = Duration::from_secs(20);

/// One of each kind but the last, which takes long.
const ACTIONS_MIN: u64 = 4;

/// What all seats share.
#[derive(Debug)]
pub(super) struct Supervisor {
    pub(super) folder: PathBuf,
    /// What each life needs to know, whatever it is.
    pub(super) arguments: Vec<String>,
    pub(super) seed: u64,
    pub(super) plant: Option<Plant>,
    pub(super) verbose: bool,
    pub(super) over: Ending,
    /// Handlers are fixed from now on.
    pub(super) calm: AtomicBool,
    histories: Vec<TopicHistory>,
    lives: AtomicU64,
    /// Members that stood still for longer than their session, and went on.
    long_stops: AtomicU64,
    /// Those of them that lost a partition meanwhile.
    takeovers: AtomicU64,
    /// What the operator has done.
    pub(super) actions: AtomicU64,
    done: Mutex<Done>,
}

/// The history files and the sink of one topic.
#[derive(Debug)]
pub(super) struct TopicHistory {
    topic: Topic,
    /// For the events of the driver and the sink.
    pub(super) recorder: Recorder,
    sink: SocketAddr,
    fences: Arc<Mutex<sink::Fences>>,
    parts: Mutex<Vec<Part>>,
}

/// The process in a seat.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) process: Process,
    participant: Participant,
    number: u64,
}

impl Supervisor {
    pub(super) fn new(folder: PathBuf, seed: u64) -> io::Result<Self> {
        let histories = Topic::ALL.into_iter().map(|topic| {
            let path = folder.join(format!("driver-{}.jsonl", topic.name()));
            let recorder = Recorder::create(&path)?.unbuffered().by_clock(clock::now);
            let fences = Arc::default();
            let sink = sink::serve(&recorder, Arc::clone(&fences))?;
            let member = String::new();
            let parts = Mutex::new(vec![Part { path, member, since: 0, skipped: 0 }]);
            Ok(TopicHistory { topic, recorder, sink, fences, parts })
        });
        let histories = histories.collect::<io::Result<_>>()?;
        Ok(Self {
            folder,
            arguments: Vec::new(),
            seed,
            plant: None,
            verbose: false,
            over: Ending::default(),
            calm: AtomicBool::new(false),
            histories,
            lives: AtomicU64::new(0),
            long_stops: AtomicU64::new(0),
            takeovers: AtomicU64::new(0),
            actions: AtomicU64::new(0),
            done: Mutex::default(),
        })
    }

    #[expect(clippy::expect_used, reason = "there is one for each topic")]
    pub(super) fn history(&self, topic: Topic) -> &TopicHistory {
        self.histories
            .iter()
            .find(|history| history.topic == topic)
            .expect("a history for each topic")
    }

    /// Lives on one seat, one after the other, until the time is up or something has failed.
    pub(super) fn run(&self, participant: Participant, seat: u64) {
        let mut schedule = FaultSchedule::new(self.seed ^ (seat + 1) << 32, seat);
        while !self.over.is_asked() {
            let fault = schedule.draw();
            if let Err(error) = self.live(participant, fault) {
                self.fail(format!("{fault:?}: {error}"));
            }
        }
    }

    fn live(&self, participant: Participant, fault: Fault) -> Result<(), BoxError> {
        let mut life = self.begin(participant)?;
        self.tell(&life, &format!("{fault:?}"));
        if let Fault::KilledAtStart(time) = fault {
            self.over.wait(time);
            return self.kill(life);
        }
        // The broker may be away just now.
        if !life.process.heard("open", PATIENCE, || false) && !life.process.has_ended()? {
            self.fail(format!("life {} did not join in time", life.number));
        }
        if let Participant::Member(_) = participant {
            // On a busy machine, each fault would otherwise restart a rebalance that has not finished.
            self.await_rebalance(|| self.owned(&life) > 0);
        }
        match fault {
            Fault::KilledAtStart(time) | Fault::Killed(time) => drop(self.over.wait(time)),
            Fault::KilledWhileStopped(before, time) => {
                self.over.wait(before);
                self.pause(&life)?;
                self.over.wait(time);
            }
            Fault::KilledWhileLeaving(before, after) => {
                self.over.wait(before);
                life.process.ask_to_end();
                std::thread::sleep(after);
            }
            Fault::Leaves(time) => {
                self.over.wait(time);
                return self.shut_down(life);
            }
            Fault::Stopped(before, time, _) | Fault::Hiccups(before, time) => {
                self.over.wait(before);
                if matches!((fault, participant), (Fault::Stopped(..), Participant::Member(_))) {
                    self.pause_until_taken_over(&life, time)?;
                } else {
                    self.pause(&life)?;
                    // To the end of the stop, whatever the time is: it is short.
                    std::thread::sleep(time);
                }
                self.go_on(&life)?;
                if let Fault::Stopped(.., after) = fault {
                    self.long_stops.fetch_add(1, Ordering::Relaxed);
                    self.over.wait(after);
                }
                return self.shut_down(life);
            }
        }
        self.kill(life)
    }

    pub(super) fn begin(&self, participant: Participant) -> Result<Running, BoxError> {
        let number = self.lives.fetch_add(1, Ordering::Relaxed) + 1;
        let path = self.folder.join(format!("life-{number}.jsonl"));
        mark(&path, 0, number)?;
        let mut arguments = self.arguments.clone();
        let seed = Rng::with_seed(self.seed ^ number).u64(..);
        arguments.extend([
            format!("--history={}", path.display()),
            format!("--number={number}"),
            format!("--seed={seed}"),
        ]);
        if self.calm.load(Ordering::Relaxed) && matches!(participant, Participant::Member(_)) {
            arguments.push("--calm".to_owned());
        }
        let history = self.history(participant.topic());
        arguments.push(format!("--participant={}", participant.name()));
        arguments.push(format!("--sink={}", history.sink));
        let plant = self.plant.and_then(|plant| plant.to_possible_value());
        arguments.extend(plant.map(|plant| format!("--plant={}", plant.get_name())));
        let (member, since) = (member_name(number), clock::now());
        lock(&history.parts).push(Part { path, member, since, skipped: 1 });
        let process = Process::start("kafka-life", &arguments)?;
        self.done().lives += 1;
        Ok(Running { process, participant, number })
    }

    fn kill(&self, life: Running) -> Result<(), BoxError> {
        let Running { process, participant, number } = life;
        let end = process.kill()?;
        self.end(participant, number, end);
        Ok(())
    }

    /// Asked to leave, and waited for.
    pub(super) fn shut_down(&self, life: Running) -> Result<(), BoxError> {
        let Running { mut process, participant, number } = life;
        process.ask_to_end();
        let end = process.ends_within(PATIENCE)?;
        self.end(participant, number, end);
        Ok(())
    }

    fn end(&self, participant: Participant, number: u64, end: End) {
        if end != End::InOrder {
            self.recorder(participant).write(&Event::Crash { member: member_name(number) });
        }
        match end {
            End::InOrder => {}
            End::Killed => self.done().kills += 1,
            End::Failed(why) => {
                self.fail(format!("life {number}, {}: {why}", participant.name()));
            }
        }
    }

    fn pause(&self, life: &Running) -> Result<(), BoxError> {
        life.process.stop()?;
        self.recorder(life.participant).write(&Event::Pause { member: member_name(life.number) });
        self.done().stops += 1;
        Ok(())
    }

    /// Stops a member for at least `time`. On a busy machine, a rebalance takes longer than that.
    fn pause_until_taken_over(&self, life: &Running, time: Duration) -> Result<(), BoxError> {
        self.pause(life)?;
        let before = self.owned(life);
        std::thread::sleep(time);
        self.await_rebalance(|| before == 0 || self.owned(life) < before);
        if self.owned(life) < before {
            self.takeovers.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The number of partitions that this member was the last to claim.
    fn owned(&self, life: &Running) -> usize {
        let (history, name) = (self.history(life.participant.topic()), member_name(life.number));
        lock(&history.fences).values().filter(|owner| owner.member == name).count()
    }

    fn await_rebalance(&self, is_done: impl Fn() -> bool) {
        let until = Instant::now() + REBALANCE_WITHIN;
        while !is_done() && self.needs_takeovers() && Instant::now() < until {
            if self.over.wait(Duration::from_millis(100)) {
                return;
            }
        }
    }

    fn needs_takeovers(&self) -> bool {
        self.plant.is_none() && self.takeovers.load(Ordering::Relaxed) < TAKEOVERS_MIN
    }

    fn go_on(&self, life: &Running) -> Result<(), BoxError> {
        self.recorder(life.participant).write(&Event::Resume { member: member_name(life.number) });
        Ok(life.process.go_on()?)
    }

    /// Whether all has happened that even the shortest run must meet.
    pub(super) fn has_covered_required_faults(&self) -> bool {
        self.done().kills > 0
            && self.long_stops.load(Ordering::Relaxed) >= STOPS_MIN
            && !self.needs_takeovers()
            && self.actions.load(Ordering::Relaxed) >= ACTIONS_MIN
    }

    /// What must not happen ends the run.
    pub(super) fn fail(&self, why: String) {
        self.done().failures.push(why);
        self.over.ask();
    }

    pub(super) fn done(&self) -> MutexGuard<'_, Done> {
        lock(&self.done)
    }

    fn recorder(&self, participant: Participant) -> &Recorder {
        &self.history(participant.topic()).recorder
    }

    fn tell(&self, life: &Running, what: &str) {
        if self.verbose {
            eprintln!("life {}, {}: {what}", life.number, life.participant.name());
        }
    }
}

impl TopicHistory {
    /// All histories of this topic, which are at their end.
    pub(super) fn end(&self) -> io::Result<Vec<Part>> {
        self.recorder.flush()?;
        Ok(std::mem::take(&mut *lock(&self.parts)))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
