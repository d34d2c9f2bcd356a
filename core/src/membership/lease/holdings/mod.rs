//! Decides, from the coordinator's answers, which partitions a member claims, drains and asks for.
//!
//! ```text
//!  in its share and free ─> wanted ─(granted)─> held ─(not in its share)─> draining ─(drained)─> released
//!                                                └─────(the coordinator no longer has it)─────> lost
//! ```
//!
//! The coordinator alone keeps a partition from having two holders. Every member computes the same assignment from the
//! same list of members, so different views only delay the balance.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use super::coordinator::{Leaseholder, Renewal};
use super::deadlines::Deadlines;
use crate::membership::assignor::{LogPartition, assign};
use crate::runtime::later;
use crate::sorted_map::SortedMap;
use crate::types::{LogUuid, Partition};
use crate::{Error, ErrorKind};

/// The longest time between renewals, unless the coordinator announces changes.
const POLL_MAX: Duration = Duration::from_millis(500);
/// The shortest time between renewals while a member waits for a partition.
const POLL_MIN: Duration = Duration::from_millis(20);

pub(super) struct Holdings {
    /// As last sent.
    member: Leaseholder,
    /// With whether each is draining.
    held: SortedMap<LogPartition, bool>,
    wanted: Vec<LogPartition>,
    every: Duration,
    /// Since when another member has had a partition of this one's share.
    waits_since: Option<Instant>,
    was_idle: bool,
    is_failing: bool,
    /// The members compute the assignment, so a lease that has ended shows in their list.
    assigns: bool,
}

/// What to do after an answer, in the order of the fields.
#[derive(Debug)]
pub(super) struct Effects {
    pub(super) lost: Vec<LogPartition>,
    pub(super) warning: Option<String>,
    pub(super) drain: Vec<LogPartition>,
    /// Set if the lease was renewed.
    pub(super) deadlines: Option<Deadlines>,
    /// Empty if the member gets no partitions.
    pub(super) assigned: Option<Vec<LogPartition>>,
    pub(super) renew_at: Instant,
}

impl Holdings {
    pub(super) fn new(member: Leaseholder) -> Self {
        let (every, held, wanted) =
            ((member.lease / 4).min(POLL_MAX), SortedMap::new(), Vec::new());
        Self {
            member,
            held,
            wanted,
            every,
            waits_since: None,
            was_idle: false,
            is_failing: false,
            assigns: false,
        }
    }

    /// The next renewal, and the partitions that it asks for.
    pub(super) fn request(
        &mut self,
        logs: Vec<(LogUuid, NonZeroU32)>,
        is_leaving: bool,
    ) -> (Leaseholder, Vec<LogPartition>) {
        if is_leaving {
            self.wanted.clear();
        }
        (self.member.logs, self.member.is_leaving) = (logs, is_leaving);
        self.member.partitions = self.held.keys().copied().collect();
        (self.member.clone(), self.wanted.clone())
    }

    /// Takes the answer to the request that was sent at `sent_at`. An error stops the consumer.
    pub(super) fn answered(
        &mut self,
        answer: Result<Renewal, Error>,
        sent_at: Instant,
        now: Instant,
    ) -> Result<Effects, Error> {
        if let Ok(Renewal::Assigned { .. }) = answer {
            self.every = self.member.lease / 4;
        }
        let mut effects = Effects {
            lost: Vec::new(),
            warning: None,
            drain: Vec::new(),
            deadlines: answer.is_ok().then(|| Deadlines::after(sent_at, self.member.lease)),
            assigned: None,
            renew_at: sent_at + self.every,
        };
        let was_failing = std::mem::replace(&mut self.is_failing, answer.is_err());
        match answer {
            Ok(Renewal::Members(members)) => {
                self.assigns = true;
                self.share_with(&members, now, &mut effects);
            }
            Ok(Renewal::Assigned { partitions, is_idle }) => {
                self.keep(&partitions.into_iter().collect(), |_| true, is_idle, &mut effects);
            }
            Err(error) if error.kind() == ErrorKind::Fenced => {
                self.lose(|_| true, &mut effects);
                if !effects.lost.is_empty() {
                    if self.assigns {
                        effects.warning = Some(format!(
                            "this member has lost its partitions and joins again: {error}"
                        ));
                    }
                    (effects.renew_at, self.is_failing) = (now, was_failing);
                }
            }
            Err(error) if error.is_transient() => {
                effects.warning = (!was_failing).then(|| error.to_string());
            }
            Err(error) => return Err(error),
        }
        Ok(effects)
    }

    /// Starts to hand a partition over, even if it is in the member's share. Returns whether it must be drained.
    pub(super) fn give_up(&mut self, partition: LogPartition) -> bool {
        self.held.get_mut(&partition).is_some_and(|it| !std::mem::replace(it, true))
    }

    /// The next request frees the partition.
    pub(super) fn drained(&mut self, partition: LogPartition) {
        self.held.remove(&partition);
    }

    fn share_with(&mut self, members: &[Leaseholder], now: Instant, effects: &mut Effects) {
        let id = self.member.id;
        let owners: SortedMap<LogPartition, u64> =
            members.iter().flat_map(|m| m.partitions.iter().map(|it| (*it, m.id))).collect();
        let is_ours = |partition: &LogPartition| owners.get(partition) == Some(&id);
        self.lose(|partition| !is_ours(partition), effects);

        let share = share_of(id, members, &owners);
        // One that was drained while the request was in flight is still listed, but was not asked for.
        let asked: BTreeSet<_> = std::mem::take(&mut self.wanted).into_iter().collect();
        let is_granted = |partition: &LogPartition| is_ours(partition) && asked.contains(partition);
        self.keep(&share, is_granted, !self.member.is_leaving, effects);

        let missing = share.iter().filter(|it| self.knows(**it) && !self.held.contains_key(*it));
        let (wanted, awaited): (Vec<LogPartition>, Vec<LogPartition>) =
            missing.partition(|it| is_ours(it) || !owners.contains_key(*it));
        // Either there is something new to ask for, or something was granted that is no longer in the share.
        let has_surplus = asked.iter().any(|it| is_ours(it) && !self.held.contains_key(it));
        if has_surplus || wanted.iter().any(|it| !asked.contains(it)) {
            effects.renew_at = now;
        }
        self.wanted = wanted;

        self.waits_since = (!awaited.is_empty()).then(|| self.waits_since.unwrap_or(now));
        let poll = self.waits_since.map(|since| (now.duration_since(since) / 4).max(POLL_MIN));
        let others = members.iter().filter(|member| member.id != id);
        for wait in others.map(|member| member.lease.max(POLL_MIN)).chain(poll) {
            effects.renew_at = effects.renew_at.min(later(now, wait));
        }
    }

    /// Drains what is not in `share`, and claims the rest once it is granted.
    fn keep(
        &mut self,
        share: &BTreeSet<LogPartition>,
        is_granted: impl Fn(&LogPartition) -> bool,
        may_be_idle: bool,
        effects: &mut Effects,
    ) {
        for (partition, is_draining) in self.held.iter_mut() {
            if !share.contains(partition) && !std::mem::replace(is_draining, true) {
                effects.drain.push(*partition);
            }
        }
        let is_new =
            |it: &LogPartition| is_granted(it) && self.knows(*it) && !self.held.contains_key(it);
        let new: Vec<_> = share.iter().copied().filter(is_new).collect();
        self.held.extend(new.iter().map(|partition| (*partition, false)));
        let is_idle = may_be_idle && share.is_empty();
        if !new.is_empty() || is_idle && !std::mem::replace(&mut self.was_idle, true) {
            effects.assigned = Some(new);
        }
    }

    fn lose(&mut self, is_lost: impl Fn(&LogPartition) -> bool, effects: &mut Effects) {
        effects.lost = self.held.keys().copied().filter(&is_lost).collect();
        self.held.retain(|partition, _| !is_lost(partition));
        effects.warning = (!effects.lost.is_empty()).then(|| {
            format!(
                "the lease of {:?} ended before it was renewed, so this member has lost its partitions and joins \
                 again; if the process is often paused for that long, give it more CPU time, or in Rust raise `lease`",
                self.member.lease
            )
        });
    }

    /// A partition that a resize has added waits until this process has seen the resize.
    fn knows(&self, (log, partition): LogPartition) -> bool {
        self.member.logs.iter().any(|(uuid, count)| *uuid == log && partition.get() < count.get())
    }
}

/// The partitions that member `id` should hold.
fn share_of(
    id: u64,
    members: &[Leaseholder],
    owners: &SortedMap<LogPartition, u64>,
) -> BTreeSet<LogPartition> {
    let mut counts: SortedMap<LogUuid, u32> = SortedMap::new();
    for (log, count) in members.iter().flat_map(|member| &member.logs) {
        let known = counts.get_or_insert_default(*log);
        *known = (*known).max(count.get());
    }
    let all = counts.iter().flat_map(|(log, n)| (0..*n).map(|it| (*log, Partition::new(it))));
    let owners = all.map(|partition| (partition, owners.get(&partition).copied())).collect();
    let active: SortedMap<u64, &Leaseholder> =
        members.iter().filter(|it| !it.is_leaving).map(|it| (it.id, it)).collect();
    let reads = |member: u64, (log, _): LogPartition| {
        active.get(&member).is_some_and(|it| it.logs.iter().any(|(uuid, _)| *uuid == log))
    };
    let targets = assign(&active.keys().copied().collect::<Vec<_>>(), &owners, reads);
    targets.into_iter().filter(|(_, target)| *target == id).map(|(it, _)| it).collect()
}
