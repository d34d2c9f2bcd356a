//! What one subscription has done with the log.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::{Bound, Range};

use super::log::{Lane, Log, Pos};
use super::peaks::Peaks;
use super::progress::Progress;
use crate::hash::Map;
use crate::packed::Table;
use crate::queue::Queue;
use crate::ranges::Ranges;

/// The last thing that happened to a record that was never terminal.
#[derive(Clone, Copy, Debug)]
pub(super) enum Touch {
    Stored(u64),
    Running(u64),
    Ended(u64),
}

/// A turn that has begun and not ended.
#[derive(Clone, Debug)]
pub(super) struct Open {
    pub(super) partition: i64,
    pub(super) offset: i64,
    pub(super) attempt: i64,
    pub(super) member: u32,
    pub(super) epoch: i64,
    pub(super) line: u64,
    pub(super) counted_zombie: bool,
}

/// Which offsets of a partition are terminal now.
#[derive(Clone, Debug)]
pub(super) struct Standing {
    /// Ended ok, skipped, dead or parked, and not put back since.
    pub(super) closed: Ranges,
    /// Put back and not terminal since.
    pub(super) redriven: BTreeMap<i64, (Lane, Pos)>,
    /// The last reset.
    pub(super) reset: i64,
}

impl Standing {
    pub(super) fn is_terminal(&self, offset: i64, trim: i64) -> bool {
        let below = offset < self.reset.max(trim);
        !self.redriven.contains_key(&offset) && (below || self.closed.contains(offset))
    }
}

impl Default for Standing {
    fn default() -> Self {
        Self { closed: Ranges::default(), redriven: BTreeMap::new(), reset: i64::MIN }
    }
}

#[derive(Debug)]
pub(super) struct SubPart {
    pub(super) standing: Standing,
    /// Ever ended ok, skipped, dead or parked.
    pub(super) closed_once: Ranges,
    /// Ended ok, with no redrive of it and no reset at or below it since.
    pub(super) ended_ok: Ranges,
    pub(super) begun: Ranges,
    /// Parked with the whole group behind it.
    pub(super) parked: BTreeMap<i64, (Lane, Pos)>,
    pub(super) redriven_once: BTreeSet<i64>,
    /// The lines that first skipped, buried or parked a record.
    pub(super) parted: BTreeMap<i64, u64>,
    /// Lines and offsets.
    pub(super) resets: Vec<(u64, i64)>,
    pub(super) highest_reset: i64,
    /// Stored and never terminal, with lane and rank; those a commit has covered nevertheless are in
    /// `ahead`.
    pub(super) pending: BTreeMap<i64, (Lane, i64)>,
    pub(super) ahead: BTreeMap<i64, (Lane, i64)>,
    /// The highest epoch that owned it, and the line.
    pub(super) top: Option<(i64, u64)>,
    /// The line of each `own` that raised the epoch, by epoch.
    pub(super) owned: BTreeMap<i64, u64>,
    /// The line of each `begin` whose epoch is above those of all earlier ones, by epoch.
    first_begins: BTreeMap<i64, u64>,
    pub(super) last_handoff: Option<u64>,
    /// Who gave an epoch up, with no turn running, before a newer one.
    pub(super) drained: HashSet<(u32, i64)>,
    /// Who gave an epoch up, and kept running its turns, before a newer one, and the line.
    pub(super) handed_over: BTreeMap<(u32, i64), u64>,
    /// The last line at which each epoch's handover expired.
    pub(super) expired: BTreeMap<i64, u64>,
    pub(super) last_ok: Option<Progress>,
    pub(super) reset_since_ok: bool,
    /// The end of what any commit covered.
    pub(super) covered_to: Option<i64>,
    /// The first applied effects: line, the group if it is not that of the record (from 1), rank.
    pub(super) applied: Table<3>,
}

impl Default for SubPart {
    fn default() -> Self {
        Self {
            standing: Standing::default(),
            closed_once: Ranges::default(),
            ended_ok: Ranges::default(),
            begun: Ranges::default(),
            parked: BTreeMap::new(),
            redriven_once: BTreeSet::new(),
            parted: BTreeMap::new(),
            resets: Vec::new(),
            highest_reset: i64::MIN,
            pending: BTreeMap::new(),
            ahead: BTreeMap::new(),
            top: None,
            owned: BTreeMap::new(),
            first_begins: BTreeMap::new(),
            last_handoff: None,
            drained: HashSet::new(),
            handed_over: BTreeMap::new(),
            expired: BTreeMap::new(),
            last_ok: None,
            reset_since_ok: false,
            covered_to: None,
            applied: Table::default(),
        }
    }
}

impl SubPart {
    /// Whether the record has been terminal at any time. That it was redriven proves nothing.
    pub(super) fn was_terminal(&self, offset: i64, trim: i64) -> bool {
        offset < trim || offset < self.highest_reset || self.closed_once.contains(offset)
    }

    pub(super) fn is_zombie(&self, member: u32, epoch: i64) -> bool {
        if self.top.is_none_or(|(top, _)| top <= epoch) {
            return false;
        }
        !self.has_lease(member, epoch).unwrap_or_else(|| self.drained.contains(&(member, epoch)))
    }

    pub(super) fn note_begin(&mut self, epoch: i64, line: u64) {
        if self.first_begins.last_key_value().is_none_or(|(highest, _)| *highest < epoch) {
            self.first_begins.insert(epoch, line);
        }
    }

    /// The lines from the `own` of a zombie's claim to the first `begin` under a higher epoch, or to the expiry of its
    /// handover if that is later. A claim whose `own` is missing starts with the one before it.
    ///
    /// The newer `own` is not the end, because it may be a delayed request of a member that has lost its lease.
    pub(super) fn tenure(&self, member: u32, epoch: i64) -> Range<u64> {
        let start = self.owned.range(..=epoch).next_back().map_or(0, |(_, line)| *line);
        let mut newer = self.first_begins.range((Bound::Excluded(epoch), Bound::Unbounded));
        let replaced = newer.next().map_or(u64::MAX, |(_, line)| *line);
        let is_handed_over = self.handed_over.contains_key(&(member, epoch));
        let expired = self.expired.get(&epoch).filter(|_| is_handed_over);
        start..expired.map_or(replaced, |expired| replaced.max(*expired))
    }

    /// `None` if the member has handed nothing over. An expiry before the handover was that of an earlier attempt.
    fn has_lease(&self, member: u32, epoch: i64) -> Option<bool> {
        let since = self.handed_over.get(&(member, epoch))?;
        Some(self.expired.get(&epoch).is_none_or(|expired| expired < since))
    }
}

#[derive(Debug, Default)]
pub(super) struct SubGroup {
    /// Stored, never terminal and never redriven.
    pub(super) undone: Queue<Pos, Touch>,
    pub(super) redriven: BTreeMap<Pos, u64>,
    /// Parked with the whole group behind it.
    pub(super) parked: BTreeMap<Pos, u64>,
    pub(super) dead: BTreeMap<Pos, u64>,
    pub(super) peaks: Peaks,
}

#[derive(Debug, Default)]
pub(super) struct Sub {
    pub(super) name: String,
    pub(super) parts: Map<i64, SubPart>,
    groups: Vec<SubGroup>,
    pub(super) open: Map<Lane, Vec<Open>>,
}

impl Sub {
    /// Everything stored so far comes into its sight.
    pub(super) fn new(name: &str, log: &mut Log) -> Self {
        let mut sub = Self { name: name.to_owned(), ..Self::default() };
        let partitions = std::mem::take(&mut log.partitions);
        for (partition, part) in &partitions {
            for (offset, record) in part.records() {
                let pos = Pos { rank: record.rank, partition: *partition, offset };
                let lane = log.lane(*partition, record.group);
                sub.add(lane, pos, part.trim, Touch::Stored(record.line));
            }
        }
        log.partitions = partitions;
        sub
    }

    /// Counts the open turns of a partition that have become zombies since the last call.
    pub(super) fn take_zombies(&mut self, partition: i64) -> u64 {
        let Some(part) = self.parts.get(&partition) else { return 0 };
        let mut zombies = 0;
        for turn in self.open.values_mut().flatten().filter(|turn| turn.partition == partition) {
            if !turn.counted_zombie && part.is_zombie(turn.member, turn.epoch) {
                turn.counted_zombie = true;
                zombies += 1;
            }
        }
        zombies
    }

    /// Whether the member runs a turn of the group that it has handed over, and whose lease lasts.
    pub(super) fn runs_on(&self, lane: Lane, partition: i64, member: u32, epoch: i64) -> bool {
        let has_lease =
            self.parts.get(&partition).and_then(|it| it.has_lease(member, epoch)) == Some(true);
        let mut open = self.open.get(&lane).into_iter().flatten();
        has_lease
            && open.any(|it| (it.partition, it.member, it.epoch) == (partition, member, epoch))
    }

    pub(super) fn standings(&self) -> Map<i64, Standing> {
        self.parts.iter().map(|(partition, part)| (*partition, part.standing.clone())).collect()
    }

    pub(super) fn part(&mut self, partition: i64) -> &mut SubPart {
        self.parts.entry(partition).or_default()
    }

    pub(super) fn group(&mut self, lane: Lane) -> &mut SubGroup {
        let lane = lane as usize;
        if lane >= self.groups.len() {
            self.groups.resize_with(lane + 1, SubGroup::default);
        }
        &mut self.groups[lane]
    }

    /// Of a group that is there.
    pub(super) fn peaks(&self, lane: Lane) -> &Peaks {
        &self.groups[lane as usize].peaks
    }

    /// A stored record comes into sight.
    pub(super) fn add(&mut self, lane: Lane, pos: Pos, trim: i64, touch: Touch) {
        let part = self.part(pos.partition);
        if !part.was_terminal(pos.offset, trim) {
            part.pending.insert(pos.offset, (lane, pos.rank));
            if !part.redriven_once.contains(&pos.offset) {
                self.group(lane).undone.insert(pos, touch);
            }
        }
    }

    /// The offset has been terminal once, whatever group the event said it is of.
    pub(super) fn settle(&mut self, partition: i64, offset: i64) {
        let part = self.part(partition);
        let held = part.pending.remove(&offset).or_else(|| part.ahead.remove(&offset));
        if let Some((lane, rank)) = held {
            self.group(lane).undone.remove(&Pos { rank, partition, offset });
        }
    }

    /// The record is redriven: from now on that is what holds others, even if it was never terminal.
    pub(super) fn hand_over(&mut self, partition: i64, offset: i64) {
        let part = self.part(partition);
        let held = part.pending.get(&offset).or_else(|| part.ahead.get(&offset)).copied();
        if let Some((lane, rank)) = held {
            self.group(lane).undone.remove(&Pos { rank, partition, offset });
        }
    }

    /// The record waits for nothing any more: neither its redrive nor its park holds others.
    pub(super) fn release(&mut self, partition: i64, offset: i64) {
        let part = self.part(partition);
        let redriven = part.standing.redriven.remove(&offset);
        let parked = part.parked.remove(&offset);
        if let Some((lane, pos)) = redriven {
            self.group(lane).redriven.remove(&pos);
        }
        if let Some((lane, pos)) = parked {
            self.group(lane).parked.remove(&pos);
        }
    }

    /// Everything below an offset is terminal now.
    pub(super) fn settle_below(&mut self, partition: i64, offset: i64) {
        let part = self.part(partition);
        let above = part.standing.redriven.split_off(&offset);
        let again = std::mem::replace(&mut part.standing.redriven, above);
        let mut settled: Vec<i64> = part.pending.range(..offset).map(|(at, _)| *at).collect();
        settled.extend(part.ahead.range(..offset).map(|(at, _)| *at));
        for (lane, pos) in again.into_values() {
            self.group(lane).redriven.remove(&pos);
        }
        for offset in settled {
            self.settle(partition, offset);
        }
    }

    /// The last thing that happened to a record, for the one who waits behind it.
    pub(super) fn touch(&mut self, lane: Lane, pos: Pos, touch: Touch) {
        if let Some(last) = self.group(lane).undone.get_mut(&pos) {
            *last = touch;
        }
    }
}
