//! The faults are over: everything drains, and what was promised is looked for once more.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use procession_core::{
    Error, ErrorKind, Handle, HealthProblem, Letters, Log, PartitionExplain, Version,
};
use procession_file::disk::{Fault, FaultOp};
use procession_file::{FileLog, Steps};

use super::lives::{State, error_chain};
use super::{Broken, CALM_MAX, Run};
use crate::ledger::payload_of;
use crate::node::{drive, open, read_all, subscription};
use crate::plan::PolicyPlan;

/// The time in which the other groups must be committed while one hangs.
const PASS_MAX: Duration = Duration::from_secs(60);

impl Run {
    /// Nothing goes wrong any more: all that was sent is handled and committed, and nothing is left
    /// in flight.
    pub(super) fn calm(&mut self) -> Result<(), Broken> {
        self.end_all_faults();
        if self.world.disk.is_off() {
            self.die(self.power)?;
        }
        self.world.disk.heal();
        self.world.calm_down();
        let now = self.world.clock.elapsed();
        self.moved.0 = now;
        for slot in &mut self.slots {
            if matches!(slot.state, State::Away | State::Down(_)) {
                slot.state = State::Down(now);
            }
        }
        // A log that has met the last fault says so only now.
        let mut pardon = true;
        loop {
            match self.pass_stuck_group().and_then(|()| self.until_drained(now + CALM_MAX)) {
                Err(("disk", _)) if pardon => {
                    pardon = false;
                    self.world.storm();
                    self.die(false)?;
                    self.world.calm_down();
                }
                result => return result,
            }
        }
    }

    /// Runs until only the stuck group is unfinished, and then releases it.
    fn pass_stuck_group(&mut self) -> Result<(), Broken> {
        let plan = &self.world.plan;
        // A planted bug may replace the executor with one that does not isolate.
        if plan.lag.stuck_from_ms.is_some()
            && plan.planted.is_none()
            && plan.consumer.concurrency > 1
        {
            let deadline = self.world.clock.elapsed() + PASS_MAX;
            while let Some(delayed) = self.first_delayed()? {
                let now = self.world.clock.elapsed();
                if now > deadline && self.is_delay_documented() {
                    self.world.stuck.release();
                    return Ok(());
                }
                if now > deadline {
                    return Err((
                        "delayed",
                        format!("{delayed} while g0 hangs: {:?}", self.stalls()),
                    ));
                }
                let clock = self.world.clock.clone();
                let mut timer = Box::pin(clock.sleep(Duration::from_secs(1)));
                // The timer keeps time from jumping past the next check.
                let _ = timer.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                while self.world.clock.elapsed() < now + Duration::from_secs(1) {
                    self.step()?;
                }
                self.release();
            }
            self.world.counters.count(|c| c.stuck_groups_passed += 1);
        }
        self.world.stuck.release();
        Ok(())
    }

    /// Whether the stuck group may delay others, because its one record is all that its partition can hold, or its
    /// turn exceeds the limit for the payloads of hung turns. The health must report the latter.
    fn is_delay_documented(&self) -> bool {
        let is_single = |it: &PartitionExplain| it.stall.is_some() && it.held.records == 1;
        let is_blocked = |it: &HealthProblem| matches!(it, HealthProblem::PartitionsBlocked { .. });
        // A quarter of the budget, of which reloads need a sixteenth.
        let hung_bytes_max = self.world.plan.consumer.budget_bytes / 4 * 15 / 16;
        self.stalls().iter().any(is_single)
            || self.world.stuck.turn_bytes() > hung_bytes_max
                && self.running().any(|it| it.handle.health().problems.iter().any(is_blocked))
    }

    /// Why the owned partitions are not read further.
    fn stalls(&self) -> Vec<PartitionExplain> {
        let explain = |handle: &Handle| {
            let partitions = handle.partitions().into_iter();
            partitions.filter_map(|it| handle.explain_partition(it)).collect::<Vec<_>>()
        };
        self.running().flat_map(|running| explain(&running.handle)).collect()
    }

    /// Describes the first thing that is unfinished outside the stuck group.
    fn first_delayed(&mut self) -> Result<Option<String>, Broken> {
        let is_sent = self.world.senders.load(Ordering::SeqCst) == 0;
        let Some(node) = self.node.as_mut().filter(|_| is_sent) else {
            return Ok(Some("the producers are not done".to_owned()));
        };
        let found =
            read_all(&node.log, &mut node.steps).map_err(|e| (disk_or(&e), error_chain(&e)))?;
        Ok((0..self.world.plan.subscriptions as usize).map(subscription).find_map(|name| {
            let is_delayed = |(partition, stored): &&_| {
                self.world.stuck.is_delayed(Arc::clone(&name), *partition, stored)
            };
            let (partition, stored) = found.iter().find(is_delayed)?;
            Some(format!(
                "\"{name}\" has not committed offset {} of partition {partition}",
                stored.offset
            ))
        }))
    }

    fn until_drained(&mut self, deadline: Duration) -> Result<(), Broken> {
        loop {
            if self.is_at_rest() {
                if self.is_drained()? && !self.bring_back()? {
                    return Ok(());
                }
                self.release();
                // The question itself must not count as something to do.
                self.rest();
            }
            if self.world.clock.elapsed() > deadline {
                return Err(("stuck", self.what_is_left()));
            }
            self.step()?;
        }
    }

    fn rest(&mut self) {
        let Some(node) = &mut self.node else { return };
        while let Some(worker) = node.ready().first().copied() {
            node.step(worker);
        }
    }

    /// Whoever is blocked is let go: nothing fails any more.
    fn release(&self) {
        if self.world.plan.policy != PolicyPlan::Block {
            return;
        }
        for slot in &self.slots {
            if let State::Up(running) = &slot.state {
                for group in 0..self.world.plan.groups {
                    running.handle.retry_blocked(format!("g{group}"));
                }
            }
        }
    }

    /// Redrives the unfinished dead letters. Returns true if there were any.
    fn bring_back(&mut self) -> Result<bool, Broken> {
        let Some(node) = &mut self.node else { return Ok(false) };
        let Some((log, steps)) = &mut node.letters else { return Ok(false) };
        let letters = Letters::new(log.clone());
        let list = drive(steps, letters.list())
            .ok_or_else(|| ("stuck", "the log of letters never answers".to_owned()))?
            .map_err(|e| (disk_or(&e), error_chain(&e)))?;
        if list.iter().any(|group| !group.ordered) {
            node.redrive(&self.world);
        }
        Ok(!list.is_empty())
    }

    fn is_at_rest(&self) -> bool {
        let node = self.node.as_ref();
        self.world.scheduler.ready() == 0
            && self.world.senders.load(Ordering::SeqCst) == 0
            && node.is_some_and(|node| node.ready().is_empty())
            && self.slots.iter().all(|slot| matches!(slot.state, State::Up(_)))
    }

    /// Nothing is held or running, and every subscription has committed the end of the log.
    fn is_drained(&mut self) -> Result<bool, Broken> {
        for slot in &self.slots {
            if let State::Up(running) = &slot.state {
                let load = running.handle.load();
                if load.open + load.groups > 0 || load.held.records > 0 {
                    return Ok(false);
                }
            }
        }
        let Some(node) = &mut self.node else { return Ok(false) };
        if !node.coordinators.iter().all(crate::coordinator::Leases::is_settled) {
            return Ok(false);
        }
        // The last fault may have hit a sync after the last append. A member must still report that.
        if is_poisoned(&node.log) {
            return Ok(false);
        }
        let state = drive(&mut node.steps, node.log.subscriptions());
        let state =
            state.ok_or_else(|| ("stuck", "the progress store never answers".to_owned()))?;
        let state = match state {
            Err(error) if error.kind() == ErrorKind::Poisoned => {
                return Err(("disk", error_chain(&error)));
            }
            state => state.map_err(|e| ("error", error_chain(&e)))?,
        };
        let plan = &self.world.plan;
        let done = |name: &str| {
            let found = state.iter().find(|s| &*s.name == name);
            found.is_some_and(|s| s.partitions.len() == plan.partitions as usize && s.lag() == 0)
        };
        Ok((0..plan.subscriptions as usize).all(|s| done(&subscription(s))))
    }

    pub(super) fn what_is_left(&mut self) -> String {
        let mut text = "not drained when all faults were long over:".to_owned();
        for slot in &self.slots {
            match &slot.state {
                State::Up(running) => {
                    let (name, load) = (running.member.name(), running.handle.load());
                    text.push_str(&format!(
                        " {name} {load:?} {:?} owns {:?};",
                        running.handle.counts(),
                        running.handle.partitions().len()
                    ));
                }
                State::Down(until) => text.push_str(&format!(" one is down until {until:?};")),
                State::Away => text.push_str(" one is away;"),
            }
        }
        let senders = self.world.senders.load(Ordering::SeqCst);
        text.push_str(&format!(" {senders} producers;"));
        if let Some(node) = &mut self.node {
            let state = drive(&mut node.steps, node.log.subscriptions());
            text.push_str(&format!(" {state:?}; workers {:?}", node.steps.ready()));
        }
        text
    }

    /// Members leave, the log closes; then the power goes, and the log is opened and read.
    pub(super) fn finish(&mut self) -> Result<(), Broken> {
        self.finishing = true;
        for slot in &mut self.slots {
            slot.leaving = true;
            if let State::Up(running) = &slot.state {
                running.handle.request_shutdown();
            }
        }
        loop {
            self.lives()?;
            if !self.slots.iter().any(|slot| matches!(slot.state, State::Up(_))) {
                break;
            }
            self.step()?;
        }
        let Some(mut node) = self.node.take() else {
            return Err(("end", "there is no process".into()));
        };
        self.world.scheduler.kill(node.life);
        if self.world.scheduler.alive() > 0 {
            let left = self.world.scheduler.alive();
            return Err(("left", format!("{left} tasks are left when all is over")));
        }
        drop(std::mem::take(&mut node.coordinators));
        let closed = drive(&mut node.steps, node.log.close());
        let closed = closed.ok_or_else(|| ("stuck", "the log does not close".to_owned()))?;
        closed.map_err(|e| ("close", error_chain(&e)))?;
        drop(node.steps);
        self.world.recorder.finish();
        self.world.disk.crash(self.random.u64(..));
        let fail = |e: Error| ("open", error_chain(&e));
        let (log, mut steps) = open(&self.world).map_err(fail)?;
        let found = read_all(&log, &mut steps).map_err(fail)?;
        self.world.ledger.compare(&found);
        self.work.check(&found).map_err(|why| ("check", why))?;
        let segments = self.world.disk.files().iter().filter(|f| is_segment(f)).count() as u64;
        self.world.counters.count(|c| c.rolls += segments.saturating_sub(2));
        match self.random.u8(..8) {
            _ if self.world.plan.planted.is_some() => Ok(()),
            0 => self.lost_sync(log, steps),
            1 => self.flip(log, steps),
            _ => Ok(()),
        }
    }

    /// A disk that lies about a sync, and loses power: what was promised before the lie is there, or
    /// the log says that it is damaged.
    fn lost_sync(&mut self, log: FileLog, mut steps: Steps) -> Result<(), Broken> {
        use procession_core::{Batch, Partition, Record};
        self.world.counters.count(|c| c.lost_syncs += 1);
        let (op, path, kind) = (FaultOp::LostSync, ".seg".to_owned(), std::io::ErrorKind::Other);
        self.world.disk.fail(Fault { op, path, after: 0, kind, stays: self.random.bool() });
        for number in 0..self.random.u32(1..8) {
            let number = u32::MAX - number;
            let record =
                self.world.ledger.sent(number, Record::new("late", payload_of(number, 30)));
            let batch = Batch::one(Partition::new(0), record);
            // Acknowledged or not: nobody may rely on it.
            let _ = drive(&mut steps, log.append(batch));
        }
        self.world.disk.crash(self.random.u64(..));
        drop((log, steps));
        self.read_what_is_damaged()
    }

    /// A bit turns over at rest: the log says so, or what it gives is what was written.
    fn flip(&mut self, log: FileLog, mut steps: Steps) -> Result<(), Broken> {
        let closed = drive(&mut steps, log.close());
        closed.unwrap_or(Ok(())).map_err(|e| ("close", error_chain(&e)))?;
        drop(steps);
        let files: Vec<_> = self.world.disk.files().into_iter().filter(|f| is_segment(f)).collect();
        let file = &files[self.random.usize(..files.len())];
        let bytes = self.world.disk.bytes(file);
        // Where something is written, mostly.
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64 + 1;
        self.world.disk.flip(file, self.random.u64(..used * 8));
        self.world.counters.count(|c| c.flips += 1);
        self.read_what_is_damaged()
    }

    fn read_what_is_damaged(&self) -> Result<(), Broken> {
        let read = open(&self.world).and_then(|(log, mut steps)| read_all(&log, &mut steps));
        match read {
            Ok(found) => self.world.ledger.compare(&found),
            Err(error) if is_damage(&error) => {}
            Err(error) => return Err(("damage", error_chain(&error))),
        }
        Ok(())
    }
}

fn is_poisoned(log: &FileLog) -> bool {
    let mut seen = Version::NEVER;
    loop {
        match log.changed(seen).as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(version)) => seen = version,
            Poll::Ready(Err(error)) => return error.kind() == ErrorKind::Poisoned,
            Poll::Pending => return false,
        }
    }
}

/// A log that has met the last fault says so only when it is asked.
fn disk_or(error: &Error) -> &'static str {
    if error.kind() == ErrorKind::Poisoned { "disk" } else { "error" }
}

fn is_damage(error: &Error) -> bool {
    use procession_core::ErrorKind::{Corrupt, Mismatch, Version};
    matches!(error.kind(), Corrupt | Mismatch | Version)
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "seg")
        && path.file_stem().is_none_or(|stem| stem != "spare")
}
