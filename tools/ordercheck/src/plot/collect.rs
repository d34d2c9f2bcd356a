//! What of a history is drawn.

use std::collections::HashMap;

use crate::event::{Event, Place, Verdict};
use crate::hash::Map;
use crate::names::Names;

/// What a stretch of a lane is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Waiting,
    Ok,
    Failed,
    /// It never ended: its member crashed, or the history stops.
    Cut,
    BackOff,
    /// Skipped, dead or parked.
    Parted,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub(super) from: i64,
    pub(super) to: i64,
    pub(super) kind: Kind,
}

#[derive(Debug, Default)]
pub(super) struct Lane {
    pub(super) name: Vec<u8>,
    pub(super) parts: Vec<Part>,
    pub(super) turns: u64,
}

/// A vertical line: a ticket and what happened.
#[derive(Debug)]
pub(super) struct Mark {
    pub(super) ticket: i64,
    pub(super) kind: char,
    pub(super) text: String,
}

/// Vertical lines that are kept of each kind; those beyond it are not drawn.
const MARKS_MAX: usize = 20_000;

#[derive(Debug, Default)]
pub(super) struct Collector {
    names: Names,
    pub(super) lanes: Vec<Lane>,
    pub(super) marks: Vec<Mark>,
    kept: HashMap<char, usize>,
    pub(super) last: i64,
    pub(super) first: Option<i64>,
    /// Stored, or failed, and not begun since: from when, and as what.
    idle: Map<(i64, i64, String), (i64, Kind)>,
    stored: Map<(i64, i64), i64>,
    /// Begun and not ended, by member, record and attempt.
    open: HashMap<(String, Place, i64), (u32, i64)>,
    /// Tickets by line, of the lines that are not their own ticket.
    pub(super) tickets: Tickets,
}

/// The ticket of each line, kept as runs in which both count by one.
#[derive(Debug, Default)]
pub(super) struct Tickets(Vec<(u64, i64)>);

impl Tickets {
    fn note(&mut self, line: u64, ticket: i64) {
        let expected = self.0.last().map(|(from, at)| at + (line - from) as i64);
        if expected != Some(ticket) {
            self.0.push((line, ticket));
        }
    }

    pub(super) fn of(&self, line: u64) -> i64 {
        let at = self.0.partition_point(|(from, _)| *from <= line);
        let run = at.checked_sub(1).and_then(|at| self.0.get(at));
        run.map_or(0, |(from, ticket)| ticket + (line - from) as i64)
    }
}

impl Collector {
    pub(super) fn event(&mut self, line: u64, ticket: i64, event: &Event) {
        self.tickets.note(line, ticket);
        self.first.get_or_insert(ticket);
        self.last = ticket;
        match event {
            Event::Stored { partition, offset, group, .. } => {
                self.lane(group);
                self.stored.entry((*partition, *offset)).or_insert(ticket);
            }
            Event::Begin { place, attempt, owner } => {
                let lane = self.lane(&place.group);
                self.lanes[lane as usize].turns += 1;
                let at = (place.partition, place.offset, place.sub.clone());
                let stored = self.stored.get(&(place.partition, place.offset));
                let idle = self.idle.remove(&at);
                let idle = idle.or_else(|| {
                    stored.filter(|_| *attempt == 1).map(|since| (*since, Kind::Waiting))
                });
                if let Some((from, kind)) = idle {
                    self.part(lane, from, ticket, kind);
                }
                let turn = (owner.member.clone(), place.clone(), *attempt);
                self.open.insert(turn, (lane, ticket));
            }
            Event::End { place, attempt, owner, verdict } => {
                let turn = (owner.member.clone(), place.clone(), *attempt);
                let Some((lane, from)) = self.open.remove(&turn) else { return };
                let at = (place.partition, place.offset, place.sub.clone());
                if *verdict == Verdict::Ok {
                    self.part(lane, from, ticket, Kind::Ok);
                    self.idle.remove(&at);
                } else {
                    self.part(lane, from, ticket, Kind::Failed);
                    self.idle.insert(at, (ticket, Kind::BackOff));
                }
            }
            Event::Part { place, .. } => {
                let lane = self.lane(&place.group);
                self.idle.remove(&(place.partition, place.offset, place.sub.clone()));
                self.part(lane, ticket, ticket + 1, Kind::Parted);
            }
            Event::Own { sub, partition, owner } => {
                let member = &owner.member;
                let text =
                    format!("{member} owns partition {partition} for {sub}, epoch {}", owner.epoch);
                self.mark(ticket, 'h', text);
            }
            Event::Commit { sub, partition, next, .. } => {
                self.mark(
                    ticket,
                    'c',
                    format!("commit of partition {partition} for {sub}, next {next}"),
                );
            }
            Event::Reset { sub, partition, offset } => {
                self.mark(
                    ticket,
                    'h',
                    format!("partition {partition} reset to {offset} for {sub}"),
                );
            }
            Event::Crash { member } => {
                self.mark(ticket, 'x', format!("{member} crashes"));
                let gone: Vec<_> =
                    self.open.keys().filter(|(by, _, _)| by == member).cloned().collect();
                for turn in gone {
                    if let Some((lane, from)) = self.open.remove(&turn) {
                        self.part(lane, from, ticket, Kind::Cut);
                    }
                }
            }
            Event::Pause { member } => self.mark(ticket, 'x', format!("{member} stands still")),
            Event::Resume { member } => self.mark(ticket, 'x', format!("{member} goes on")),
            _ => {}
        }
    }

    /// Whatever is open then stays open to the end of the picture.
    pub(super) fn close(&mut self) {
        let last = self.last;
        for (lane, from) in std::mem::take(&mut self.open).into_values() {
            self.part(lane, from, last, Kind::Cut);
        }
        for lane in &mut self.lanes {
            lane.parts.sort_unstable_by_key(|part| (part.from, part.to));
        }
    }

    fn lane(&mut self, group: &[u8]) -> u32 {
        self.names.number(group).unwrap_or_else(|number| {
            self.lanes.push(Lane { name: group.to_vec(), ..Lane::default() });
            number
        })
    }

    fn part(&mut self, lane: u32, from: i64, to: i64, kind: Kind) {
        self.lanes[lane as usize].parts.push(Part { from, to, kind });
    }

    fn mark(&mut self, ticket: i64, kind: char, text: String) {
        let kept = self.kept.entry(kind).or_default();
        if *kept < MARKS_MAX {
            *kept += 1;
            self.marks.push(Mark { ticket, kind, text });
        }
    }
}
