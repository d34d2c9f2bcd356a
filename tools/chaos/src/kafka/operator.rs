//! What is done to the broker and to topics while members come and go.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use procession_core::BoxError;
use procession_ordercheck::Event;

use super::broker::{Broker, operate};
use super::cast::{ROLES, Topic};
use super::stage::Stage;

/// Does one thing after the other.
pub(super) struct Operator<'a> {
    broker: &'a Broker,
    run: &'a str,
    stage: &'a Stage,
    random: Rng,
    partitions: usize,
    restarts: u64,
    freezes: u64,
    aborted: u64,
    widened: u64,
    passed: u64,
}

#[derive(Clone, Copy, Debug)]
enum Deed {
    Transact,
    Trim,
    Widen,
    Freeze,
    Restart,
}

/// In this order; the first four are what even the shortest run must meet. A restart takes long on a busy machine, and nothing happens meanwhile.
const DEEDS: [Deed; 12] = [
    Deed::Transact,
    Deed::Trim,
    Deed::Widen,
    Deed::Freeze,
    Deed::Trim,
    Deed::Restart,
    Deed::Transact,
    Deed::Trim,
    Deed::Freeze,
    Deed::Widen,
    Deed::Trim,
    Deed::Freeze,
];

/// More partitions than that tell nothing new.
const PARTITIONS_MAX: usize = 12;

impl<'a> Operator<'a> {
    pub(super) fn new(broker: &'a Broker, run: &'a str, stage: &'a Stage) -> Self {
        Self {
            broker,
            run,
            stage,
            random: Rng::with_seed(stage.seed ^ 0x0b),
            partitions: Topic::Plain.partitions() as usize,
            restarts: 0,
            freezes: 0,
            aborted: 0,
            widened: 0,
            passed: 0,
        }
    }

    /// Until the time is up.
    pub(super) fn work(&mut self) {
        let mut deeds = DEEDS.iter().cycle();
        while !self.stage.over.wait(Duration::from_millis(self.random.u64(300..2500))) {
            let Some(deed) = deeds.next() else { return };
            let result = match deed {
                Deed::Transact => self.transact(),
                Deed::Trim => self.trim(),
                Deed::Widen => self.widen(),
                Deed::Freeze => self.freeze(),
                Deed::Restart => self.restart(),
            };
            self.stage.deeds.fetch_add(1, Ordering::Relaxed);
            if let Err(error) = result {
                self.stage.fail(format!("{deed:?}: {error}"));
            }
        }
    }

    /// How often each was done.
    pub(super) fn faults(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("restarts", self.restarts),
            ("freezes", self.freezes),
            ("aborted", self.aborted),
            ("widened", self.widened),
            ("passed", self.passed),
        ]
    }

    /// What must have happened, and how often it has.
    pub(super) fn needed(&self) -> Vec<(&'static str, u64)> {
        // Whoever's broker it is may not want it to stand still.
        let outages = self.restarts + self.freezes + u64::from(self.broker.state.is_none());
        vec![
            ("outage", outages),
            ("aborted transaction", self.aborted),
            ("new partition", self.widened),
            ("record removed before it was handled", self.passed),
        ]
    }

    fn transact(&mut self) -> Result<(), BoxError> {
        // The groups of our own producers too.
        let keys: Vec<_> = (0..20).map(|n| format!("hot-{}", n % 8)).collect();
        let open = Duration::from_millis(self.random.u64(0..1000));
        let topic = Topic::Plain.of(self.run);
        self.broker.transact(&topic, &keys, open, true)?;
        self.broker.transact(&topic, &keys, open, false)?;
        self.aborted += 1;
        Ok(())
    }

    fn widen(&mut self) -> Result<(), BoxError> {
        if self.partitions < PARTITIONS_MAX {
            self.partitions += 1;
            self.broker.widen(&Topic::Plain.of(self.run), self.partitions)?;
            self.widened += 1;
        }
        Ok(())
    }

    /// Removes records that were not handled, if there are any.
    fn trim(&mut self) -> Result<(), BoxError> {
        let topic = Topic::Trimmed.of(self.run);
        let Some(role) = ROLES.iter().find(|role| role.topic == Topic::Trimmed) else {
            return Ok(());
        };
        let mut reached = self.broker.reached(&role.group(self.run), &topic)?;
        // Members may have handled everything at this moment; producers see to it that they have not.
        while reached.iter().all(|reached| reached.lag() < 2) {
            if self.stage.over.wait(Duration::from_millis(50)) {
                return Ok(());
            }
            reached = self.broker.reached(&role.group(self.run), &topic)?;
        }
        for (number, reached) in reached.into_iter().enumerate() {
            let from = reached.committed.unwrap_or(0);
            let to = from + reached.lag() / 2;
            // Told first: nothing may be missed that is there.
            let partition = number as i64;
            self.stage.scene(Topic::Trimmed).told.write(&Event::Trim { partition, offset: to });
            self.broker.trim(&topic, number as i32, to)?;
            self.passed += u64::from(to > from);
        }
        Ok(())
    }

    /// The broker stands still, for less or more than a session.
    fn freeze(&mut self) -> Result<(), BoxError> {
        if let Some(state) = &self.broker.state {
            operate("pause", state)?;
            thread::sleep(Duration::from_millis(self.random.u64(200..4000)));
            operate("resume", state)?;
            self.freezes += 1;
        }
        Ok(())
    }

    /// It is gone, and comes back with the same data.
    fn restart(&mut self) -> Result<(), BoxError> {
        if let Some(state) = &self.broker.state {
            operate("restart", state)?;
            self.restarts += 1;
        }
        Ok(())
    }
}
