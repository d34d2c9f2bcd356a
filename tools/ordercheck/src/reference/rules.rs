//! The rules, evaluated by brute force: every question reads the whole history again.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::Handover;
use crate::parse::parse_all;
use crate::{
    Applied, Committed, Counts, Event, Isolated, Options, Owner, Parting, Place, Sent, Verdict,
};

/// For each anomaly: the rule, the partition, the offset (-1 for none), and its last line (0 for
/// rules that are checked at the end).
pub(super) type Found = BTreeSet<(usize, i64, i64, usize)>;

pub(super) struct Reference {
    events: Vec<Event>,
    /// The `isolated` field of each line.
    isolated: Vec<Option<Isolated>>,
    /// The `handover` field of each line.
    handovers: Vec<Option<Handover>>,
    /// The first `stored` line of each offset, ascending.
    firsts: Vec<usize>,
    options: Options,
    strict_zombies: bool,
}

/// A stored record: line, partition, offset, group, seq.
type Stored<'a> = (usize, i64, i64, &'a Vec<u8>, Option<i64>);

/// A position: rank, partition, offset.
type Pos = (i64, i64, i64);

fn before(a: Pos, b: Pos) -> bool {
    if a.1 == b.1 { a.2 < b.2 } else { a.0 < b.0 }
}

fn covers((next, done): (i64, &[(i64, i64)]), offset: i64) -> bool {
    offset < next || done.iter().any(|(from, to)| *from <= offset && offset < *to)
}

impl Reference {
    pub(super) fn new(lines: &[String], options: Options, strict_zombies: bool) -> Self {
        let parsed = lines.iter().map(|line| parse_all(0, line).unwrap());
        let (events, isolated, handovers) =
            parsed.map(|(_, event, extra)| (event, extra.isolated, extra.handover)).collect();
        let mut reference =
            Self { events, isolated, handovers, firsts: Vec::new(), options, strict_zombies };
        let (mut stored, mut seen) = (reference.stored_lines(), BTreeSet::new());
        stored.retain(|r| seen.insert((r.1, r.2)));
        reference.firsts = stored.iter().map(|r| r.0).collect();
        reference
    }

    fn upto(&self, at: usize) -> impl DoubleEndedIterator<Item = (usize, &Event)> {
        self.events[..at].iter().enumerate()
    }

    /// The stored records before a line, each offset once.
    fn stored(&self, at: usize) -> impl Iterator<Item = Stored<'_>> {
        let lines = self.firsts.iter().take_while(move |line| **line < at);
        lines.filter_map(|line| self.stored_by(*line))
    }

    fn stored_lines(&self) -> Vec<Stored<'_>> {
        (0..self.events.len()).filter_map(|line| self.stored_by(line)).collect()
    }

    fn stored_by(&self, line: usize) -> Option<Stored<'_>> {
        let Event::Stored { partition, offset, group, seq } = &self.events[line] else {
            return None;
        };
        Some((line, *partition, *offset, group, *seq))
    }

    /// The routes of a group before a line: line, partition, epoch.
    fn routes(&self, group: &[u8], at: usize) -> Vec<(usize, i64, i64)> {
        let mut routes: Vec<(usize, i64, i64)> = Vec::new();
        for (line, event) in self.upto(at) {
            match event {
                Event::Route { group: other, partition, epoch } if other == group => {
                    routes.push((line, *partition, *epoch));
                }
                Event::Stored { partition, group: other, .. }
                    if routes.is_empty() && other == group && self.firsts.contains(&line) =>
                {
                    routes.push((line, *partition, i64::MIN));
                }
                _ => {}
            }
        }
        routes
    }

    fn pos(&self, partition: i64, offset: i64, group: &[u8], at: usize) -> Pos {
        if self.options.partition_scope {
            return (0, partition, offset);
        }
        let neighbours = |at| self.stored(at).filter(|r| r.1 == partition && r.3 == group);
        // A stored record keeps the position that it had at its line.
        let at = neighbours(at).find(|r| r.2 == offset).map_or(at, |r| r.0);
        let routes = self.routes(group, at);
        let own = routes.iter().rev().find(|route| route.1 == partition).or_else(|| routes.last());
        let rank = own.map_or(i64::MIN, |route| route.2);
        // A record that is logged late is not on a later route than the next one.
        let next = neighbours(at).map(|r| r.2).filter(|next| *next > offset).min();
        let limit = next.map_or(rank, |next| self.pos(partition, next, group, at).0);
        (rank.min(limit), partition, offset)
    }

    fn same_group(&self, a: &Place, b: &Place) -> bool {
        let near = !self.options.partition_scope || a.partition == b.partition;
        a.sub == b.sub && a.group == b.group && near
    }

    fn is_at(place: &Place, sub: &str, partition: i64, offset: i64) -> bool {
        (place.sub.as_str(), place.partition, place.offset) == (sub, partition, offset)
    }

    fn closes(event: &Event, sub: &str, partition: i64, offset: i64) -> bool {
        match event {
            Event::End { place, verdict: Verdict::Ok, .. } | Event::Part { place, .. } => {
                Self::is_at(place, sub, partition, offset)
            }
            _ => false,
        }
    }

    /// Whether a trim or a reset passes the offset.
    fn passes(event: &Event, sub: &str, partition: i64, offset: i64) -> bool {
        match event {
            Event::Trim { partition: p, offset: o } => *p == partition && offset < *o,
            Event::Reset { sub: s, partition: p, offset: o } => {
                s == sub && *p == partition && offset < *o
            }
            _ => false,
        }
    }

    fn terminal(&self, sub: &str, partition: i64, offset: i64, at: usize) -> bool {
        let (mut closed, mut back, mut reset, mut trimmed) = (false, false, i64::MIN, false);
        for (_, event) in self.upto(at) {
            match event {
                Event::Redrive { place } if Self::is_at(place, sub, partition, offset) => {
                    (closed, back) = (false, true);
                }
                Event::Reset { sub: s, partition: p, offset: o }
                    if (s.as_str(), *p) == (sub, partition) =>
                {
                    reset = *o;
                    back &= offset >= *o;
                }
                Event::Trim { partition: p, offset: o } if *p == partition && offset < *o => {
                    (trimmed, back) = (true, false);
                }
                event if Self::closes(event, sub, partition, offset) => {
                    (closed, back) = (true, false);
                }
                _ => {}
            }
        }
        !back && (closed || offset < reset || trimmed)
    }

    fn was_terminal(&self, sub: &str, partition: i64, offset: i64, at: usize) -> bool {
        self.events[..at].iter().any(|event| {
            Self::closes(event, sub, partition, offset)
                || Self::passes(event, sub, partition, offset)
        })
    }

    fn was_redriven(&self, sub: &str, partition: i64, offset: i64, at: usize) -> bool {
        self.upto(at).any(|(_, event)| {
            matches!(event, Event::Redrive { place } if Self::is_at(place, sub, partition, offset))
        })
    }

    fn top(&self, sub: &str, partition: i64, at: usize) -> Option<i64> {
        self.upto(at)
            .filter_map(|(_, event)| match event {
                Event::Own { sub: s, partition: p, owner }
                    if (s.as_str(), *p) == (sub, partition) =>
                {
                    Some(owner.epoch)
                }
                _ => None,
            })
            .max()
    }

    /// The line of the first `own` with a higher epoch.
    fn superseded(&self, place: &Place, by: &Owner, at: usize) -> Option<usize> {
        self.upto(at).position(|(_, event)| {
            matches!(event, Event::Own { sub, partition, owner }
                if *sub == place.sub && *partition == place.partition && owner.epoch > by.epoch)
        })
    }

    /// The last `drop` of the claim with this `handover` before a line. Without one, it must be `drained`.
    fn dropped(
        &self,
        place: &Place,
        by: &Owner,
        handover: Option<Handover>,
        at: usize,
    ) -> Option<usize> {
        (0..at).rfind(|line| {
            let Event::Drop { sub, partition, owner, drained } = &self.events[*line] else {
                return false;
            };
            (sub, *partition, owner.epoch) == (&place.sub, place.partition, by.epoch)
                && self.handovers[*line] == handover
                && (owner.member == by.member || handover == Some(Handover::Expired))
                && (*drained || handover.is_some())
        })
    }

    fn zombie(&self, place: &Place, by: &Owner, at: usize) -> bool {
        self.superseded(place, by, at).is_some_and(|newer| {
            match self.dropped(place, by, Some(Handover::Running), newer) {
                Some(since) => self.dropped(place, by, Some(Handover::Expired), at) > Some(since),
                None => self.dropped(place, by, None, newer).is_none(),
            }
        })
    }

    /// The line before `at` from which a zombie's claim is no longer its member's to use, if there is one.
    fn replaced(&self, place: &Place, by: &Owner, at: usize) -> Option<usize> {
        let begun = self.upto(at).position(|(_, event)| {
            matches!(event, Event::Begin { place: other, owner, .. }
                if other.sub == place.sub && other.partition == place.partition && owner.epoch > by.epoch)
        })?;
        let running =
            self.dropped(place, by, Some(Handover::Running), self.superseded(place, by, at)?);
        Some(begun).max(running.and_then(|_| self.dropped(place, by, Some(Handover::Expired), at)))
    }

    /// Whether the member is paused just after a line.
    fn paused(&self, name: &str, line: usize) -> bool {
        let last = self.upto(line + 1).rev().find_map(|(_, event)| match event {
            Event::Pause { member } if member == name => Some(true),
            Event::Resume { member } | Event::Crash { member } if member == name => Some(false),
            _ => None,
        });
        last == Some(true)
    }

    /// Whether the turn is a zombie that may overlap and overtake others.
    fn excused(&self, place: &Place, by: &Owner, at: usize) -> bool {
        let was_paused = || {
            let owned = self.upto(at).rfind(|(line, event)| {
                matches!(event, Event::Own { sub, partition, owner }
                    if *sub == place.sub && *partition == place.partition && owner.epoch <= by.epoch
                        && self.top(sub, *partition, *line) < Some(owner.epoch))
            });
            let (from, to) = (owned.map_or(0, |(line, _)| line), self.replaced(place, by, at));
            (from..to.unwrap_or(at)).any(|line| self.paused(&by.member, line))
        };
        self.zombie(place, by, at) && (!self.strict_zombies || was_paused())
    }

    /// Whether a turn of the group runs under the lease of a handover.
    fn runs_on(&self, place: &Place, by: &Owner, at: usize) -> bool {
        let is_open = self.open(at).iter().any(|(other, _, owner)| {
            *owner == by && other.partition == place.partition && self.same_group(place, other)
        });
        let is_handed_over =
            |newer| self.dropped(place, by, Some(Handover::Running), newer).is_some();
        is_open
            && self.superseded(place, by, at).is_some_and(is_handed_over)
            && !self.zombie(place, by, at)
    }

    /// The turns open at a line: where and whose.
    fn open(&self, at: usize) -> Vec<(&Place, i64, &Owner)> {
        let mut open: Vec<(&Place, i64, &Owner)> = Vec::new();
        for (_, event) in self.upto(at) {
            match event {
                Event::Begin { place, attempt, owner } => open.push((place, *attempt, owner)),
                Event::End { place, attempt, owner, .. } => {
                    let turn = open.iter().position(|turn| *turn == (place, *attempt, owner));
                    open.remove(turn.expect("an open turn"));
                }
                Event::Crash { member } => open.retain(|turn| turn.2.member != *member),
                _ => {}
            }
        }
        open
    }

    pub(super) fn counts(&self) -> Counts {
        let (mut counts, mut groups) = (Counts::default(), BTreeSet::new());
        // A turn is counted as a zombie where it ends, because it cannot stop being one.
        let zombies = |line, member: Option<&String>| {
            let mut open = self.open(line);
            open.retain(|turn| member.is_none_or(|member| turn.2.member == *member));
            open.iter().filter(|turn| self.zombie(turn.0, turn.2, line)).count() as u64
        };
        for (line, event) in self.events.iter().enumerate() {
            groups.extend(Self::group_of(event));
            match event {
                Event::Begin { place, attempt, .. } => {
                    counts.turns += 1;
                    counts.retries += u64::from(*attempt > 1);
                    counts.replays += u64::from(self.replays(line, place));
                }
                Event::End { place, owner, .. } => {
                    counts.zombies += u64::from(self.zombie(place, owner, line));
                }
                Event::Crash { member } => {
                    counts.crashes += 1;
                    counts.zombies += zombies(line, Some(member));
                }
                Event::Own { sub, partition, .. } => {
                    counts.handoffs += u64::from(self.top(sub, *partition, line).is_some());
                }
                _ => {}
            }
        }
        counts.zombies += zombies(self.events.len(), None);
        Counts { events: self.events.len() as u64, groups: groups.len() as u64, ..counts }
    }

    pub(super) fn judge(&self) -> Found {
        let mut found = Found::new();
        for (line, event) in self.events.iter().enumerate() {
            let mut add = |code, partition, offset| {
                found.insert((code, partition, offset, line + 1));
            };
            match event {
                Event::Begin { place, owner, .. } => self.begin(line, place, owner, &mut add),
                Event::Effect { place, owner, result: Applied::Applied, .. } => {
                    self.effect(line, place, owner, &mut add);
                }
                Event::Own { sub, partition, owner }
                    if self.top(sub, *partition, line).is_some_and(|top| owner.epoch <= top) =>
                {
                    add(7, *partition, -1);
                }
                Event::Stored { partition, group, offset, .. } if !self.options.partition_scope => {
                    let last = self.routes(group, line).last().map(|route| route.1);
                    if self.firsts.contains(&line) && last.is_some_and(|last| last != *partition) {
                        add(8, *partition, *offset);
                    }
                }
                Event::Commit { sub, partition, owner, result: Committed::Ok, .. } => {
                    if self.top(sub, *partition, line).is_some_and(|top| owner.epoch < top) {
                        add(7, *partition, -1);
                    }
                    if self.regresses(line, sub, *partition) {
                        add(6, *partition, -1);
                    }
                }
                Event::End { place, verdict: Verdict::Ok, .. } if self.options.cascade => {
                    let pos = |of: &Place, at| self.pos(of.partition, of.offset, &of.group, at);
                    let dead = self.upto(line).any(|(since, event)| {
                        matches!(event, Event::Part { place: other, parting: Parting::Dead, .. }
                            if self.same_group(place, other) && before(pos(other, since), pos(place, line))
                                && !self.redriven_within(other, since, line))
                    });
                    if dead {
                        add(15, place.partition, place.offset);
                    }
                }
                _ => {}
            }
        }
        self.commits_ahead(&mut found);
        self.at_end(&mut found);
        found
    }

    /// Whether the record was redriven, at the position that it had at `from`.
    fn redriven_within(&self, of: &Place, from: usize, to: usize) -> bool {
        let pos = |at| self.pos(of.partition, of.offset, &of.group, at);
        (from..to).any(|at| {
            matches!(&self.events[at], Event::Redrive { place } if place == of && pos(at) == pos(from))
        })
    }

    fn begin(
        &self,
        line: usize,
        place: &Place,
        owner: &Owner,
        add: &mut impl FnMut(usize, i64, i64),
    ) {
        let (sub, partition, offset) = (place.sub.as_str(), place.partition, place.offset);
        let is_excused = self.excused(place, owner, line);
        if !is_excused
            && self.zombie(place, owner, line)
            && self.replaced(place, owner, line).is_some()
        {
            add(7, partition, offset);
        }
        if self.open(line).iter().any(|(other, _, by)| {
            let excused =
                by.member != owner.member && (is_excused || self.excused(other, by, line));
            self.same_group(place, other) && !excused
        }) {
            add(1, partition, offset);
        }
        let pos = self.pos(partition, offset, &place.group, line);
        if !is_excused {
            let overtakes = self.stored(line).any(|(_, p, o, group, _)| {
                *group == place.group
                    && (!self.options.partition_scope || p == partition)
                    && !self.was_terminal(sub, p, o, line)
                    && !self.was_redriven(sub, p, o, line)
                    && before(self.pos(p, o, group, line), pos)
            });
            if overtakes {
                add(3, partition, offset);
            }
            let itself = self.was_redriven(sub, partition, offset, line);
            let waits = self.upto(line).any(|(since, event)| {
                let (other, live) = match event {
                    Event::Redrive { place } => (place, true),
                    Event::Part { place, parting: Parting::ParkGroup, .. } => (place, !itself),
                    _ => return false,
                };
                let (s, p, o) = (other.sub.as_str(), other.partition, other.offset);
                let redriven = matches!(event, Event::Redrive { .. });
                let over = self.events[since + 1..line].iter().any(|later| {
                    Self::closes(later, s, p, o)
                        || redriven && Self::passes(later, s, p, o)
                        || matches!(later, Event::Redrive { place } if Self::is_at(place, s, p, o))
                });
                live && !over
                    && self.same_group(place, other)
                    && before(self.pos(p, o, &other.group, since), pos)
            });
            if waits {
                add(13, partition, offset);
            }
        }
        if !self.options.partition_scope && self.unbarred(line, place, pos.0) {
            add(8, partition, offset);
        }
        let causes = |at: usize| self.cause(place, at);
        if self.replays(line, place)
            && let Some(most) = self.options.max_replay
        {
            let charged = self.upto(line + 1).filter(|(at, event)| {
                matches!(event, Event::Begin { place, .. }
                    if self.replays(*at, place) && self.cause(place, *at) == causes(line))
            });
            if causes(line).is_none() || charged.count() as u64 == most + 1 {
                add(11, partition, offset);
            }
        }
    }

    fn unbarred(&self, line: usize, place: &Place, rank: i64) -> bool {
        let mine = self.stored(line).find(|r| (r.1, r.2) == (place.partition, place.offset));
        let Some(record) = mine.filter(|r| *r.3 == place.group) else { return false };
        let routes = self.routes(&place.group, record.0);
        let route = routes.iter().rfind(|route| (route.1, route.2) == (place.partition, rank));
        let Some(route) = route else { return false };
        let elsewhere = self.stored(route.0).any(|r| r.1 != route.1 && *r.3 == place.group);
        elsewhere && !self.upto(line).any(|(_, event)| {
            matches!(event, Event::Barrier { group, epoch } if *group == place.group && *epoch == route.2)
        })
    }

    fn replays(&self, line: usize, place: &Place) -> bool {
        let (sub, partition, offset) = (place.sub.as_str(), place.partition, place.offset);
        let mut ended = false;
        for (_, event) in self.upto(line) {
            match event {
                Event::End { place, verdict: Verdict::Ok, .. } => {
                    ended |= Self::is_at(place, sub, partition, offset);
                }
                Event::Redrive { place } => ended &= !Self::is_at(place, sub, partition, offset),
                Event::Reset { sub: s, partition: p, offset: o } => {
                    ended &= !(s == sub && *p == partition && *o <= offset);
                }
                _ => {}
            }
        }
        ended
    }

    fn cause(&self, place: &Place, line: usize) -> Option<usize> {
        self.upto(line)
            .rev()
            .find(|(at, event)| match event {
                Event::Crash { .. } => true,
                Event::Own { sub, partition, .. } => {
                    *sub == place.sub
                        && *partition == place.partition
                        && self.top(sub, *partition, *at).is_some()
                }
                _ => false,
            })
            .map(|(at, _)| at)
    }

    fn effect(
        &self,
        line: usize,
        place: &Place,
        owner: &Owner,
        add: &mut impl FnMut(usize, i64, i64),
    ) {
        let (sub, partition, offset) = (place.sub.as_str(), place.partition, place.offset);
        if self.top(sub, partition, line).is_some_and(|top| owner.epoch < top)
            && !self.runs_on(place, owner, line)
        {
            add(7, partition, offset);
        }
        // Only the first effect of a record has a place in the order.
        let mut applied = Vec::new();
        let mut seen = BTreeSet::new();
        for (since, event) in self.upto(line) {
            if let Event::Effect { place: other, result: Applied::Applied, .. } = event
                && other.sub == sub
                && seen.insert((other.partition, other.offset))
            {
                applied.push((since, other));
            }
        }
        if seen.contains(&(partition, offset)) {
            if self.options.dedup {
                add(12, partition, offset);
            }
            return;
        }
        let inverted = applied.into_iter().any(|(since, other)| {
            let excused = self.upto(since).any(|(_, event)| match event {
                Event::Part { place, .. } => Self::is_at(place, sub, partition, offset),
                Event::Reset { sub: s, partition: p, offset: o } => {
                    s == sub && *p == partition && offset < *o
                }
                _ => false,
            });
            let pos = |of: &Place, at| self.pos(of.partition, of.offset, &of.group, at);
            !excused && self.same_group(place, other) && before(pos(place, line), pos(other, since))
        });
        if inverted {
            add(2, partition, offset);
        }
    }

    /// The progress of the commit at a line: the next offset, and the finished ranges above it.
    fn progress(&self, line: usize) -> (i64, &[(i64, i64)]) {
        let Event::Commit { next, done, .. } = &self.events[line] else { panic!("not a commit") };
        (*next, done)
    }

    fn cursor(&self, commit: usize, group: &[u8]) -> Option<i64> {
        let isolated = self.isolated[commit].as_ref()?;
        isolated.cursor(isolated.hash(group))
    }

    fn covers(&self, commit: usize, offset: i64, group: &[u8]) -> bool {
        let others = self.isolated[commit].as_ref().map(|it| (it.next, &*it.done));
        let exact = self.cursor(commit, group).map(|next| (next, &[][..])).or(others);
        covers(self.progress(commit), offset) || exact.is_some_and(|exact| covers(exact, offset))
    }

    /// Whether a commit can cover this offset or a higher one, for any group.
    fn reaches(&self, commit: usize, offset: i64) -> bool {
        let reaches = |(next, done): (i64, &[(i64, i64)])| {
            offset < next || done.iter().any(|(_, to)| offset < *to)
        };
        reaches(self.progress(commit))
            || self.isolated[commit].as_ref().is_some_and(|it| {
                reaches((it.next, &it.done)) || it.cursors.iter().any(|(_, next)| offset < *next)
            })
    }

    fn regresses(&self, line: usize, sub: &str, partition: i64) -> bool {
        let last = self.upto(line).rfind(|(_, event)| match event {
            Event::Reset { sub: s, partition: p, .. }
            | Event::Commit { sub: s, partition: p, result: Committed::Ok, .. } => {
                s == sub && *p == partition
            }
            _ => false,
        });
        let Some((last, Event::Commit { next, done, .. })) = last else { return false };
        let now = self.progress(line);
        if now.0 < *next {
            return true;
        }
        if self.isolated[last].is_none() && self.isolated[line].is_none() {
            return done.iter().flat_map(|(from, to)| *from..*to).any(|o| !covers(now, o));
        }
        if self.isolated[line].as_ref().is_some_and(|it| it.tenants > 0) {
            return false;
        }
        let open: Vec<_> = self
            .stored(line)
            .filter(|r| r.1 == partition && !self.covers(line, r.2, r.3))
            .collect();
        // A cursor cannot describe finished records behind the first open one of its group.
        let hidden = |r: &Stored<'_>| {
            self.cursor(line, r.3).is_some() && open.iter().any(|e| e.3 == r.3 && e.2 < r.2)
        };
        open.iter().any(|r| self.covers(last, r.2, r.3) && !hidden(r))
    }

    fn commits_ahead(&self, found: &mut Found) {
        let mut named = BTreeSet::new();
        for (line, event) in self.events.iter().enumerate() {
            let Event::Commit { sub, partition, result, .. } = event else { continue };
            for (_, p, o, group, _) in self.stored(line).filter(|r| r.1 == *partition) {
                let ahead = self.covers(line, o, group) && !self.was_terminal(sub, p, o, line);
                if *result != Committed::Refused && ahead && named.insert((sub, p, o)) {
                    found.insert((5, p, o, line + 1));
                }
            }
        }
    }

    fn at_end(&self, found: &mut Found) {
        let all = self.events.len();
        let (stored, lines) = (self.stored(all).collect::<Vec<_>>(), self.stored_lines());
        // The seq of a record: that of the first of its lines that has one.
        let seq_of = |record: &Stored<'_>| {
            let same =
                |line: &&Stored<'_>| (line.1, line.2, line.3) == (record.1, record.2, record.3);
            lines.iter().filter(same).find_map(|line| line.4)
        };
        for event in &self.events {
            let (place, seq) = match event {
                Event::Begin { place, .. } => (place, None),
                Event::Effect { place, seq, .. } => (place, *seq),
                _ => continue,
            };
            let held = stored.iter().find(|r| (r.1, r.2) == (place.partition, place.offset));
            let named = held.and_then(&seq_of);
            if held.is_none_or(|r| *r.3 != place.group)
                || seq.zip(named).is_some_and(|(a, b)| a != b)
            {
                found.insert((10, place.partition, place.offset, 0));
            }
        }
        for (line, p, o, group, seq) in &lines {
            let differs = lines.iter().any(|(before, q, at, other, had)| {
                before < line
                    && (q, at) == (p, o)
                    && (other != group || seq.zip(*had).is_some_and(|(a, b)| a != b))
            });
            if differs {
                found.insert((10, *p, *o, 0));
            }
        }
        let sends = |group: &[u8], seq: i64| -> Vec<Sent> {
            self.events
                .iter()
                .filter_map(|event| match event {
                    Event::Send { group: g, seq: s, result } if g == group && *s == seq => {
                        Some(*result)
                    }
                    _ => None,
                })
                .collect()
        };
        for (_, p, o, group, seq) in &lines {
            let sends = seq.map(|seq| sends(group, seq)).unwrap_or_default();
            if !sends.is_empty() && sends.iter().all(|sent| *sent == Sent::Fail) {
                found.insert((10, *p, *o, 0));
            }
        }
        let finish = self.events.iter().rposition(|event| *event == Event::Finish);
        for group in self.events.iter().filter_map(Self::group_of).collect::<BTreeSet<_>>() {
            // The first line that acknowledges each seq.
            let mut sent = BTreeMap::new();
            for (line, event) in self.upto(all).rev() {
                if let Event::Send { group: g, seq, result: Sent::Ok } = event
                    && g == group
                {
                    sent.insert(*seq, line);
                }
            }
            // Where each of them is stored first.
            let first = |seq: i64| {
                let mut seen = BTreeSet::new();
                let copies = lines.iter().filter(|r| r.3 == group && r.4 == Some(seq));
                let copies = copies.filter(|r| seen.insert((r.1, r.2)));
                let places = copies.map(|r| self.pos(r.1, r.2, group, r.0));
                places.reduce(|a, b| if before(b, a) { b } else { a })
            };
            let firsts: Vec<Pos> = sent.keys().filter_map(|seq| first(*seq)).collect();
            for (at, pos) in firsts.iter().enumerate().filter(|_| !self.options.partition_scope) {
                if firsts[at..].iter().any(|later| before(*later, *pos)) {
                    found.insert((9, pos.1, pos.2, 0));
                }
            }
            // A record without a seq answers one send of its group, the lowest that is open.
            let nameless = stored.iter().filter(|r| r.3 == group && seq_of(r).is_none()).count();
            let open = sent.iter().filter(|(seq, _)| finish.is_some() && first(**seq).is_none());
            found.extend(open.skip(nameless).map(|(_, line)| (4, -1, -1, line + 1)));
        }
        let Some(finish) = finish else { return };
        for sub in self.subs() {
            for record in &stored {
                self.left(finish, &sub, *record, found);
            }
        }
    }

    fn left(&self, finish: usize, sub: &str, record: Stored<'_>, found: &mut Found) {
        let (all, (_, partition, offset, group, _)) = (self.events.len(), record);
        let commits: Vec<(usize, Committed)> = self
            .upto(all)
            .filter_map(|(line, event)| match event {
                Event::Commit { sub: s, partition: p, result, .. }
                    if s == sub && *p == partition && *result != Committed::Refused =>
                {
                    Some((line, *result))
                }
                _ => None,
            })
            .collect();
        let last = commits.iter().rfind(|commit| commit.1 == Committed::Ok);
        let covered = last.is_some_and(|commit| self.covers(commit.0, offset, group));
        if covered && !self.was_terminal(sub, partition, offset, all) {
            found.insert((4, partition, offset, 0));
        } else if !self.terminal(sub, partition, offset, finish) {
            let begun = self.events.iter().any(|event| {
                matches!(event, Event::Begin { place, .. } if Self::is_at(place, sub, partition, offset))
            });
            let above = commits.iter().any(|commit| self.reaches(commit.0, offset));
            if !self.options.allow_backlog || begun || above {
                found.insert((14, partition, offset, 0));
            }
        }
    }

    fn group_of(event: &Event) -> Option<&Vec<u8>> {
        match event {
            Event::Send { group, .. }
            | Event::Stored { group, .. }
            | Event::Route { group, .. }
            | Event::Barrier { group, .. } => Some(group),
            Event::Begin { place, .. }
            | Event::End { place, .. }
            | Event::Effect { place, .. }
            | Event::Part { place, .. }
            | Event::Redrive { place } => Some(&place.group),
            _ => None,
        }
    }

    fn subs(&self) -> BTreeSet<String> {
        self.events
            .iter()
            .filter_map(|event| match event {
                Event::Own { sub, .. }
                | Event::Drop { sub, .. }
                | Event::Commit { sub, .. }
                | Event::Reset { sub, .. } => Some(sub.clone()),
                Event::Begin { place, .. }
                | Event::End { place, .. }
                | Event::Effect { place, .. }
                | Event::Part { place, .. }
                | Event::Redrive { place } => Some(place.sub.clone()),
                _ => None,
            })
            .collect()
    }
}
