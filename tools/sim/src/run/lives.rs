//! Processes and members: started, killed, started again.

use std::time::Duration;

use procession_core::{Error, ErrorKind};

use super::{Broken, Run};
use crate::node::{Node, Running};
use crate::plan::Plan;
use crate::scheduler::Life;
use crate::world::Ended;

/// The place of one member of a subscription, through all of its lives.
pub(super) struct Slot {
    pub(super) subscribed: usize,
    number: u32,
    born: u32,
    pub(super) state: State,
    /// It was asked to leave.
    pub(super) leaving: bool,
}

pub(super) enum State {
    /// It left in order, and comes back when it is told to.
    Away,
    /// It comes back then.
    Down(Duration),
    Up(Running),
}

impl Slot {
    pub(super) fn all(plan: &Plan) -> Vec<Self> {
        let slot = |subscribed, number| {
            let (born, leaving) = (0, false);
            Self { subscribed, number, born, state: State::Down(Duration::ZERO), leaving }
        };
        let members = |subscribed| (0..plan.members).map(move |number| slot(subscribed, number));
        (0..plan.subscriptions as usize).flat_map(members).collect()
    }

    pub(super) fn due(&self) -> Option<Duration> {
        match self.state {
            State::Down(until) => Some(until),
            _ => None,
        }
    }
}

impl Run {
    /// Starts what is due, and takes notice of what has ended.
    pub(super) fn lives(&mut self) -> Result<(), Broken> {
        for ended in self.world.take_ended() {
            self.member_ended(ended)?;
        }
        if self.world.take_stopped() {
            self.log_stopped()?;
        }
        let now = self.world.clock.elapsed();
        if self.node.is_none() && self.start_at <= now {
            self.start()?;
        }
        if self.node.is_some() {
            for at in 0..self.slots.len() {
                if self.slots[at].due().is_some_and(|due| due <= now) {
                    self.start_member(at)?;
                }
            }
        }
        Ok(())
    }

    fn next_life(&mut self) -> Life {
        self.lives += 1;
        Life(self.lives)
    }

    fn start(&mut self) -> Result<(), Broken> {
        let life = self.next_life();
        if !self.world.is_calm() && self.random.u8(..8) == 0 {
            // It dies while it recovers.
            self.power = self.random.bool();
            self.world.disk.die_after(self.random.u64(1..30), self.random.u8(..65));
        }
        match Node::start(&self.world, life) {
            Ok(node) => {
                let report = node.log.recovery();
                if !report.quarantined.is_empty() || !report.segments_missing.is_empty() {
                    return Err(("recovery", format!("something is missing: {report:?}")));
                }
                let torn = report.cut_bytes > 0 || report.rewritten_records > 0;
                self.world.counters.count(|c| {
                    c.recoveries += u64::from(!report.created);
                    c.torn_tails += u64::from(torn);
                });
                self.node = Some(node);
                Ok(())
            }
            Err(_) if self.world.disk.is_off() => Ok(()),
            // A fault of the disk that came here, or no room: again a little later.
            Err(error) if !self.world.is_calm() && is_of_the_disk(&error) => {
                self.world.scheduler.kill(life);
                self.start_at = self.world.clock.elapsed() + Duration::from_millis(50);
                Ok(())
            }
            Err(error) => Err(("open", error_chain(&error))),
        }
    }

    fn start_member(&mut self, at: usize) -> Result<(), Broken> {
        let life = self.next_life();
        let Some(node) = &self.node else { return Ok(()) };
        let slot = &mut self.slots[at];
        slot.born += 1;
        let letter = ["m", "n"][slot.subscribed % 2];
        let name = format!("{letter}{}.{}", slot.number, slot.born);
        let running = node
            .join(&self.world, &self.work, slot.subscribed, name, life)
            .map_err(|error| ("config", error_chain(&error)))?;
        slot.state = State::Up(running);
        slot.leaving = false;
        Ok(())
    }

    fn member_ended(&mut self, Ended { life, result }: Ended) -> Result<(), Broken> {
        let of = |slot: &&mut Slot| matches!(&slot.state, State::Up(r) if r.life == life);
        let Some(slot) = self.slots.iter_mut().find(of) else { return Ok(()) };
        let leaving = slot.leaving;
        let back = Duration::from_millis(self.random.u64(1..200));
        slot.state = if leaving && (self.finishing || !self.world.is_calm()) {
            State::Away
        } else {
            State::Down(self.world.clock.elapsed() + back)
        };
        self.world.kill_member(life);
        if let Ok(summary) = &result {
            self.world.counters.count(|c| {
                c.removed +=
                    summary.records_skipped + summary.records_dead + summary.records_parked;
                c.redriven += summary.records_redriven;
            });
        }
        match result {
            Ok(_) if leaving => Ok(()),
            Ok(summary) => Err(("end", format!("a member ended by itself: {summary:?}"))),
            Err(error) => self.member_failed(&error),
        }
    }

    fn member_failed(&mut self, error: &Error) -> Result<(), Broken> {
        let plan = &self.world.plan;
        match error.kind() {
            ErrorKind::Exhausted => {
                self.world.counters.count(|c| c.exhausted += 1);
                Ok(())
            }
            ErrorKind::Poisoned | ErrorKind::Closed => self.log_stopped(),
            ErrorKind::Fenced if plan.coordinated => Ok(()),
            // Claims that were refused or lost.
            ErrorKind::Unavailable | ErrorKind::Unknown | ErrorKind::Full => Ok(()),
            _ => Err(("error", error_chain(error))),
        }
    }

    /// A log that has met a failing disk does nothing more: its process is restarted.
    fn log_stopped(&mut self) -> Result<(), Broken> {
        if self.node.is_none() {
            return Ok(());
        }
        self.world.counters.count(|c| c.poisoned += 1);
        self.die(false)
    }

    /// The process dies, and perhaps the machine.
    pub(super) fn die(&mut self, power: bool) -> Result<(), Broken> {
        if self.world.is_calm() {
            return Err(("disk", "the log stopped though nothing was wrong".into()));
        }
        let torn = self.world.disk.is_off() && self.world.disk.unsynced_pages() > 0;
        self.world.counters.count(|c| {
            c.crashes_in_write += u64::from(torn);
            if power {
                c.power_cuts += 1;
            } else {
                c.kills += 1;
            }
        });
        for slot in &self.slots {
            if let State::Up(running) = &slot.state {
                running.member.crash();
            }
        }
        if power {
            self.world.disk.crash(self.random.u64(..));
        } else {
            self.world.disk.heal();
        }
        for at in 0..self.slots.len() {
            self.end_life(at, Duration::ZERO);
        }
        if let Some(node) = self.node.take() {
            self.world.scheduler.kill(node.life);
        }
        // Those whose end was on its way.
        let _ = self.world.take_ended();
        self.world.take_stopped();
        self.later.clear();
        self.start_at = self.world.clock.elapsed() + Duration::from_millis(self.random.u64(..300));
        Ok(())
    }

    pub(super) fn crash_member(&mut self, at: usize) {
        if let State::Up(running) = &self.slots[at].state {
            running.member.crash();
            let after = Duration::from_millis(self.random.u64(1..1500));
            self.end_life(at, after);
        }
    }

    fn end_life(&mut self, at: usize, back_after: Duration) {
        let slot = &mut self.slots[at];
        if let State::Up(running) = &slot.state {
            let life = running.life;
            slot.state = State::Down(self.world.clock.elapsed() + back_after);
            slot.leaving = false;
            self.world.kill_member(life);
        }
    }
}

fn is_of_the_disk(error: &Error) -> bool {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = cause {
        if error.to_string().contains("injected") {
            return true;
        }
        cause = error.source();
    }
    error.kind() == ErrorKind::Full
}

pub(super) fn error_chain(error: &Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
