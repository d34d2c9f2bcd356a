//! What goes wrong, and when.

use std::io;
use std::time::Duration;

use procession_file::disk::{Fault as DiskFault, FaultOp};

use super::lives::State;
use super::{Broken, Later, Run};
use crate::cuts::{Cut, Loss, Slowdown};
use crate::node::Running;
use crate::plan::What;
use crate::scheduler::Life;

impl Run {
    /// Lets the next fault happen, if its time has come; and ends those that last.
    pub(super) fn faults(&mut self) -> Result<(), Broken> {
        self.ends_of_faults();
        let Some(fault) = self.faults.front().copied() else { return Ok(()) };
        match self.countdown {
            Some(0) => {
                self.faults.pop_front();
                self.countdown = None;
                self.moved.0 = self.world.clock.elapsed();
                self.happen(fault.what)
            }
            Some(left) => {
                self.countdown = Some(left - 1);
                Ok(())
            }
            None => {
                if self.moved.1 >= fault.after || self.is_bored() || self.world.take_fault_wanted()
                {
                    self.countdown = Some(fault.steps);
                }
                Ok(())
            }
        }
    }

    /// Ends what was to last for a while.
    pub(super) fn ends_of_faults(&mut self) {
        let now = self.world.clock.elapsed();
        while let Some(at) = self.later.iter().position(|(at, _)| *at <= now) {
            let (_, what) = self.later.remove(at);
            self.end_of(&what);
        }
    }

    pub(super) fn end_all_faults(&mut self) {
        for (_, what) in std::mem::take(&mut self.later) {
            self.end_of(&what);
        }
    }

    fn end_of(&self, what: &Later) {
        match what {
            Later::Resume(life) => {
                for slot in &self.slots {
                    if let State::Up(running) = &slot.state
                        && running.life == *life
                    {
                        running.member.resume();
                    }
                }
                self.world.scheduler.pause(*life, false);
            }
            Later::Unmute(life) => self.mute(*life, false),
            Later::MakeRoom => self.world.disk.space_left(None),
            Later::Shuffle => self.shuffle(),
            Later::ResumeMember(life) => {
                for running in self.running().filter(|running| running.life == *life) {
                    running.handle.resume();
                }
            }
            Later::ResumePartition(life, partition) => {
                for running in self.running().filter(|running| running.life == *life) {
                    running.handle.resume_partition(*partition);
                }
            }
            Later::ResumeGroup(group) => {
                for running in self.running() {
                    running.handle.resume_group(group.clone());
                }
            }
        }
    }

    fn happen(&mut self, what: What) -> Result<(), Broken> {
        let ms = |ms: u32| Duration::from_millis(u64::from(ms));
        let now = self.world.clock.elapsed();
        match what {
            What::Kill => self.die(false)?,
            What::PowerCut => self.die(true)?,
            What::DieInWrite { changes, part, power } => {
                self.power = power;
                self.world.disk.die_after(u64::from(changes), part);
            }
            What::FailSync => self.fail_disk(FaultOp::Sync),
            What::TornWrite => self.fail_disk(FaultOp::TornWrite),
            What::DiskFull(bytes, for_ms) => {
                self.world.disk.space_left(Some(u64::from(bytes)));
                self.later.push((now + ms(for_ms), Later::MakeRoom));
            }
            What::MemberCrash => {
                if let Some(at) = self.some_member() {
                    self.crash_member(at);
                }
            }
            What::MemberLeaves => {
                if let Some(at) = self.some_member() {
                    let slot = &mut self.slots[at];
                    slot.leaving = true;
                    if let State::Up(running) = &slot.state {
                        running.handle.request_shutdown();
                    }
                }
            }
            What::MemberJoins => {
                if let Some(slot) = self.slots.iter_mut().find(|s| matches!(s.state, State::Away)) {
                    slot.state = State::Down(now);
                }
            }
            What::Stall(for_ms) => self.stall(ms(for_ms)),
            What::Unheard(for_ms) => {
                if let Some(at) = self.some_member()
                    && let State::Up(running) = &self.slots[at].state
                {
                    self.mute(running.life, true);
                    self.later.push((now + ms(for_ms), Later::Unmute(running.life)));
                }
            }
            What::CutOff { after_ms, for_ms, hangs, store } => {
                let start = now + ms(after_ms);
                let loss = if hangs { Loss::Hangs } else { Loss::Fails };
                self.cut_off(Cut { during: start..start + ms(for_ms), loss, store });
            }
            What::CannotWrite(for_ms) => {
                let during = now..now + ms(for_ms);
                self.cut_off(Cut { during, loss: Loss::Unwritten, store: true });
            }
            What::SlowServer { delay_ms, for_ms, pool } => {
                let during = now..now + ms(for_ms);
                self.world.cuts.slow_down(Slowdown { during, delay: ms(delay_ms), pool });
            }
            What::Shuffle => {
                self.shuffle();
                let back = Duration::from_millis(self.random.u64(1..300));
                self.later.push((now + back, Later::Shuffle));
            }
            What::ClockJump(by_ms) => {
                self.world.counters.count(|c| c.clock_jumps += 1);
                self.world.freeze(ms(by_ms));
            }
            What::WallJump(by_ms) => {
                self.world.counters.count(|c| c.clock_jumps += 1);
                self.world.clock.jump_wall(by_ms);
            }
            What::Redrive => {
                if let Some(node) = &self.node {
                    node.redrive(&self.world);
                }
            }
            What::StoreTrouble(questions) => self.world.make_trouble(u32::from(questions)),
            What::Outage(for_ms) => self.world.start_outage(ms(for_ms)),
            What::PauseMember(for_ms) | What::PausePartition(for_ms) | What::PauseGroup(for_ms) => {
                if let Some(resume) = self.pause(what) {
                    self.world.counters.count(|c| c.pauses += 1);
                    self.later.push((now + ms(for_ms), resume));
                }
            }
        }
        Ok(())
    }

    /// Pauses through the handle, and returns what ends the pause.
    fn pause(&mut self, what: What) -> Option<Later> {
        let at = self.some_member()?;
        let State::Up(Running { handle, life, .. }) = &self.slots[at].state else { return None };
        match what {
            What::PauseMember(_) => {
                handle.pause();
                Some(Later::ResumeMember(*life))
            }
            What::PausePartition(_) => {
                let partition = self.random.choice(handle.partitions())?;
                handle.pause_partition(partition);
                Some(Later::ResumePartition(*life, partition))
            }
            _ => {
                let group = format!("g{}", self.random.u8(..3));
                for running in self.running() {
                    running.handle.pause_group(group.clone());
                }
                Some(Later::ResumeGroup(group))
            }
        }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Running> {
        self.slots.iter().filter_map(|slot| match &slot.state {
            State::Up(running) => Some(running),
            _ => None,
        })
    }

    fn stall(&mut self, length: Duration) {
        let Some(at) = self.some_member() else { return };
        let State::Up(running) = &self.slots[at].state else { return };
        if self.world.scheduler.is_paused(running.life) {
            return;
        }
        self.world.counters.count(|c| c.stalls += 1);
        running.member.pause();
        self.world.scheduler.pause(running.life, true);
        let until = self.world.clock.elapsed() + length;
        self.later.push((until, Later::Resume(running.life)));
    }

    /// Cuts off a member that owns a partition.
    fn cut_off(&mut self, cut: Cut) {
        let owners = self.running().filter(|running| !running.handle.partitions().is_empty());
        let owners: Vec<Life> = owners.map(|running| running.life).collect();
        if let Some(life) = self.random.choice(owners) {
            self.world.counters.count(|c| c.cuts += 1);
            self.world.cuts.add(life, cut);
        }
    }

    fn fail_disk(&mut self, op: FaultOp) {
        let path = [".seg", "progress", ""][self.random.usize(..3)].to_owned();
        let kind = io::ErrorKind::Other;
        self.world.disk.fail(DiskFault { op, path, after: 0, kind, stays: false });
    }

    fn mute(&self, life: Life, mute: bool) {
        for coordinator in self.node.iter().flat_map(|node| &node.coordinators) {
            coordinator.mute(life, mute);
        }
    }

    fn shuffle(&self) {
        for coordinator in self.node.iter().flat_map(|node| &node.coordinators) {
            coordinator.shuffle();
        }
    }

    /// A member that runs.
    fn some_member(&mut self) -> Option<usize> {
        let up = |(at, slot): (usize, &super::Slot)| {
            (matches!(slot.state, State::Up(_)) && !slot.leaving).then_some(at)
        };
        let up: Vec<usize> = self.slots.iter().enumerate().filter_map(up).collect();
        (!up.is_empty()).then(|| up[self.random.usize(..up.len())])
    }
}
