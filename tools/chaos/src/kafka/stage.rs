//! Where lives go on beside each other, each on its seat, until the time is up.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use clap::ValueEnum as _;
use fastrand::Rng;
use procession_core::BoxError;
use procession_ordercheck::{Event, Recorder};

use super::cast::{Player, Topic};
use super::fate::{Deck, Fate};
use super::life::Plant;
use crate::joint::{Part, member_name};
use crate::process::{End, Process};
use crate::story::mark;
use crate::verdict::Done;
use crate::worker::Ending;
use crate::{clock, sink};

/// A life that does not join, or end when asked to, within this time has failed.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// Not each of them had a partition that others were there to take.
const STOPS_MIN: u64 = 4;

/// One of each kind but the last, which takes long.
const DEEDS_MIN: u64 = 4;

/// What all seats share.
#[derive(Debug)]
pub(super) struct Stage {
    pub(super) folder: PathBuf,
    /// What each life needs to know, whatever it is.
    pub(super) arguments: Vec<String>,
    pub(super) seed: u64,
    pub(super) plant: Option<Plant>,
    pub(super) verbose: bool,
    pub(super) over: Ending,
    /// Handlers are mended from now on.
    pub(super) calm: AtomicBool,
    scenes: Vec<Scene>,
    lives: AtomicU64,
    /// Members that stood still for longer than their session, and went on.
    long_stops: AtomicU64,
    /// What the operator has done.
    pub(super) deeds: AtomicU64,
    done: Mutex<Done>,
}

/// A topic, with a story and a sink of its own.
#[derive(Debug)]
pub(super) struct Scene {
    topic: Topic,
    /// What the driver and the sink have to tell.
    pub(super) told: Recorder,
    sink: SocketAddr,
    parts: Mutex<Vec<Part>>,
}

/// A life on a seat.
#[derive(Debug)]
pub(super) struct Playing {
    pub(super) process: Process,
    player: Player,
    number: u64,
}

impl Stage {
    pub(super) fn new(folder: PathBuf, seed: u64) -> io::Result<Self> {
        let scenes = Topic::ALL.into_iter().map(|topic| {
            let path = folder.join(format!("driver-{}.jsonl", topic.name()));
            let told = Recorder::create(&path)?.unbuffered().by_clock(clock::now);
            let sink = sink::serve(&told)?;
            let member = String::new();
            let parts = Mutex::new(vec![Part { path, member, since: 0, skipped: 0 }]);
            Ok(Scene { topic, told, sink, parts })
        });
        let scenes = scenes.collect::<io::Result<_>>()?;
        Ok(Self {
            folder,
            arguments: Vec::new(),
            seed,
            plant: None,
            verbose: false,
            over: Ending::default(),
            calm: AtomicBool::new(false),
            scenes,
            lives: AtomicU64::new(0),
            long_stops: AtomicU64::new(0),
            deeds: AtomicU64::new(0),
            done: Mutex::default(),
        })
    }

    #[expect(clippy::expect_used, reason = "there is one for each topic")]
    pub(super) fn scene(&self, topic: Topic) -> &Scene {
        self.scenes.iter().find(|scene| scene.topic == topic).expect("a scene for each topic")
    }

    /// Lives on one seat, one after the other, until the time is up or something has failed.
    pub(super) fn play(&self, player: Player, seat: u64) {
        let mut deck = Deck::new(self.seed ^ (seat + 1) << 32, seat);
        while !self.over.is_asked() {
            let fate = deck.deal();
            if let Err(error) = self.live(player, fate) {
                self.fail(format!("{fate:?}: {error}"));
            }
        }
    }

    fn live(&self, player: Player, fate: Fate) -> Result<(), BoxError> {
        let mut life = self.begin(player)?;
        self.tell(&life, &format!("{fate:?}"));
        if let Fate::KilledAtStart(time) = fate {
            self.over.wait(time);
            return self.kill(life);
        }
        // The broker may be away just now.
        if !life.process.heard("open", PATIENCE, || false) && !life.process.has_ended()? {
            self.fail(format!("life {} did not join in time", life.number));
        }
        match fate {
            Fate::KilledAtStart(time) | Fate::Killed(time) => drop(self.over.wait(time)),
            Fate::KilledWhileStopped(before, time) => {
                self.over.wait(before);
                self.pause(&life)?;
                self.over.wait(time);
            }
            Fate::KilledWhileLeaving(before, after) => {
                self.over.wait(before);
                life.process.ask_to_end();
                std::thread::sleep(after);
            }
            Fate::Leaves(time) => {
                self.over.wait(time);
                return self.see_out(life);
            }
            Fate::Stopped(before, time, _) | Fate::Hiccups(before, time) => {
                self.over.wait(before);
                self.pause(&life)?;
                // To the end of the stop, whatever the time is: it is short.
                std::thread::sleep(time);
                self.go_on(&life)?;
                if let Fate::Stopped(.., after) = fate {
                    self.long_stops.fetch_add(1, Ordering::Relaxed);
                    self.over.wait(after);
                }
                return self.see_out(life);
            }
        }
        self.kill(life)
    }

    pub(super) fn begin(&self, player: Player) -> Result<Playing, BoxError> {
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
        if self.calm.load(Ordering::Relaxed) && matches!(player, Player::Member(_)) {
            arguments.push("--calm".to_owned());
        }
        let scene = self.scene(player.topic());
        arguments.push(format!("--player={}", player.name()));
        arguments.push(format!("--sink={}", scene.sink));
        let plant = self.plant.and_then(|plant| plant.to_possible_value());
        arguments.extend(plant.map(|plant| format!("--plant={}", plant.get_name())));
        let (member, since) = (member_name(number), clock::now());
        lock(&scene.parts).push(Part { path, member, since, skipped: 1 });
        let process = Process::start("kafka-life", &arguments)?;
        self.done().lives += 1;
        Ok(Playing { process, player, number })
    }

    fn kill(&self, life: Playing) -> Result<(), BoxError> {
        let Playing { process, player, number } = life;
        let end = process.kill()?;
        self.end(player, number, end);
        Ok(())
    }

    /// Asked to leave, and waited for.
    pub(super) fn see_out(&self, life: Playing) -> Result<(), BoxError> {
        let Playing { mut process, player, number } = life;
        process.ask_to_end();
        let end = process.ends_within(PATIENCE)?;
        self.end(player, number, end);
        Ok(())
    }

    fn end(&self, player: Player, number: u64, end: End) {
        if end != End::InOrder {
            self.told(player).write(&Event::Crash { member: member_name(number) });
        }
        match end {
            End::InOrder => {}
            End::Killed => self.done().kills += 1,
            End::Failed(why) => {
                self.fail(format!("life {number}, {}: {why}", player.name()));
            }
        }
    }

    fn pause(&self, life: &Playing) -> Result<(), BoxError> {
        life.process.stop()?;
        self.told(life.player).write(&Event::Pause { member: member_name(life.number) });
        self.done().stops += 1;
        Ok(())
    }

    fn go_on(&self, life: &Playing) -> Result<(), BoxError> {
        self.told(life.player).write(&Event::Resume { member: member_name(life.number) });
        Ok(life.process.go_on()?)
    }

    /// Whether all has happened that even the shortest run must meet.
    pub(super) fn has_shown_the_least(&self) -> bool {
        self.done().kills > 0
            && self.long_stops.load(Ordering::Relaxed) >= STOPS_MIN
            && self.deeds.load(Ordering::Relaxed) >= DEEDS_MIN
    }

    /// What must not happen ends the run.
    pub(super) fn fail(&self, why: String) {
        self.done().failures.push(why);
        self.over.ask();
    }

    pub(super) fn done(&self) -> MutexGuard<'_, Done> {
        lock(&self.done)
    }

    fn told(&self, player: Player) -> &Recorder {
        &self.scene(player.topic()).told
    }

    fn tell(&self, life: &Playing, what: &str) {
        if self.verbose {
            eprintln!("life {}, {}: {what}", life.number, life.player.name());
        }
    }
}

impl Scene {
    /// All histories of this topic, which are at their end.
    pub(super) fn end(&self) -> io::Result<Vec<Part>> {
        self.told.flush()?;
        Ok(std::mem::take(&mut *lock(&self.parts)))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
