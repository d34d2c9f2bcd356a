//! What is done to the broker and to topics while members come and go.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use procession_core::BoxError;
use procession_ordercheck::Event;

use super::broker::{Broker, operate};
use super::supervisor::Supervisor;
use super::workload::{ROLES, Topic};

/// Does one thing after the other.
pub(super) struct Operator<'a> {
    broker: &'a Broker,
    run: &'a str,
    supervisor: &'a Supervisor,
    random: Rng,
    partitions: usize,
    restarts: u64,
    freezes: u64,
    aborted: u64,
    widened: u64,
    passed: u64,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Transact,
    Trim,
    Widen,
    Freeze,
    Restart,
}

/// In this order; the first four are what even the shortest run must meet. A restart takes long on a busy machine, and nothing happens meanwhile.
const ACTIONS: [Action; 12] = [
    Action::Transact,
    Action::Trim,
    Action::Widen,
    Action::Freeze,
    Action::Trim,
    Action::Restart,
    Action::Transact,
    Action::Trim,
    Action::Freeze,
    Action::Widen,
    Action::Trim,
    Action::Freeze,
];

/// More partitions than that tell nothing new.
const PARTITIONS_MAX: usize = 12;

impl<'a> Operator<'a> {
    pub(super) fn new(broker: &'a Broker, run: &'a str, supervisor: &'a Supervisor) -> Self {
        Self {
            broker,
            run,
            supervisor,
            random: Rng::with_seed(supervisor.seed ^ 0x0b),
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
        let mut actions = ACTIONS.iter().cycle();
        while !self.supervisor.over.wait(Duration::from_millis(self.random.u64(300..2500))) {
            let Some(action) = actions.next() else { return };
            let result = match action {
                Action::Transact => self.transact(),
                Action::Trim => self.trim(),
                Action::Widen => self.widen(),
                Action::Freeze => self.freeze(),
                Action::Restart => self.restart(),
            };
            self.supervisor.actions.fetch_add(1, Ordering::Relaxed);
            if let Err(error) = result {
                self.supervisor.fail(format!("{action:?}: {error}"));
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
            if self.supervisor.over.wait(Duration::from_millis(50)) {
                return Ok(());
            }
            reached = self.broker.reached(&role.group(self.run), &topic)?;
        }
        for (number, reached) in reached.into_iter().enumerate() {
            let from = reached.committed.unwrap_or(0);
            let to = from + reached.lag() / 2;
            // Told first: nothing may be missed that is there.
            let partition = number as i64;
            self.supervisor
                .history(Topic::Trimmed)
                .recorder
                .write(&Event::Trim { partition, offset: to });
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
