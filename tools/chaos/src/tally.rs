//! What a history comes to in numbers, and what it says the log must hold.

use std::collections::{BTreeMap, HashMap, HashSet};

use procession_ordercheck::{Applied, Committed, Event, Isolated, Parting, Place, Verdict};

use crate::compare::Held;

/// Counts of a history. Memory: about 100 bytes a record, and 2 bytes for each subscription of it.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// What each partition must hold.
    pub(crate) stored: BTreeMap<i64, Held>,
    /// Records told as stored at a place where another record was told before.
    pub(crate) contradictions: u64,
    /// Attempts after a first.
    pub(crate) retries: u64,
    /// Turns that ended with a panic.
    pub(crate) panics: u64,
    /// Deliveries dropped without a verdict.
    pub(crate) released: u64,
    /// Turns dropped at an await point.
    pub(crate) cancelled: u64,
    /// Partitions given up in order, to be taken by another member.
    pub(crate) handoffs: u64,
    /// Records written to the dead-letter log: those that failed permanently, and their successors.
    pub(crate) removed: u64,
    /// Times that one came back from there.
    pub(crate) redriven: u64,
    /// Cursors that appeared in a successful commit.
    pub(crate) isolations: u64,
    /// Cursors that were gone from the next one.
    pub(crate) rejoins: u64,
    pub(crate) commits_with_tenants: u64,
    /// Claims of a partition whose last successful commit had cursors.
    pub(crate) claims_with_cursors: u64,
    /// The groups with a cursor in that commit.
    cursors: HashMap<(String, i64), HashSet<u64>>,
    /// Those that are there and were not done since.
    away: HashSet<(String, i64, i64)>,
    /// Effects of a record after its first, of each subscription.
    pub(crate) duplicates: u64,
    /// Turns begun after their record had ended well, by the line of the last crash or handoff.
    replays: HashMap<u64, u64>,
    seen: HashMap<(String, i64), Vec<Seen>>,
    last_break: HashMap<(String, i64), u64>,
    last_crash: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    done: bool,
    effect: bool,
}

impl Tally {
    /// Notes the event of a line. The member that owns a partition from now on, if that is the news.
    pub(crate) fn note(&mut self, line: u64, event: &Event) -> Option<String> {
        match event {
            Event::Stored { partition, offset, group, seq } => {
                let held = self.stored.entry(*partition).or_default();
                let new = (group.clone(), *seq);
                if held.insert(*offset, new.clone()).is_some_and(|old| old != new) {
                    self.contradictions += 1;
                }
            }
            Event::Own { sub, partition, owner } => {
                self.last_break.insert((sub.clone(), *partition), line);
                return Some(owner.member.clone());
            }
            Event::Drop { drained: true, .. } => self.handoffs += 1,
            Event::Crash { .. } => self.last_crash = line,
            Event::Begin { place, attempt, .. } => {
                self.retries += u64::from(*attempt > 1);
                if self.seen(place).done {
                    let broken = self.last_break.get(&(place.sub.clone(), place.partition));
                    let cause = broken.copied().unwrap_or(0).max(self.last_crash);
                    *self.replays.entry(cause).or_default() += 1;
                }
            }
            Event::End { place, verdict, .. } => match verdict {
                Verdict::Ok => {
                    self.seen(place).done = true;
                    self.away.remove(&at(place));
                }
                Verdict::NotOk("panic") => self.panics += 1,
                Verdict::NotOk("released") => self.released += 1,
                Verdict::NotOk("cancelled") => self.cancelled += 1,
                Verdict::NotOk(_) => {}
            },
            Event::Part { place, parting: Parting::Skip, .. } => drop(self.away.remove(&at(place))),
            Event::Part { place, .. } => {
                self.removed += 1;
                self.away.insert(at(place));
            }
            Event::Redrive { .. } => self.redriven += 1,
            Event::Effect { place, result: Applied::Applied, .. } => {
                let again = std::mem::replace(&mut self.seen(place).effect, true);
                self.duplicates += u64::from(again);
            }
            _ => {}
        }
        None
    }

    /// Counts isolations and rejoins from the commits, which outlive a killed process.
    pub(crate) fn note_cursors(&mut self, event: &Event, isolated: Option<&Isolated>) {
        match event {
            Event::Commit { sub, partition, result: Committed::Ok, .. } => {
                let now =
                    isolated.iter().flat_map(|it| &it.cursors).map(|(group, _)| *group).collect();
                let before = self.cursors.entry((sub.clone(), *partition)).or_default();
                self.isolations += HashSet::difference(&now, before).count() as u64;
                self.rejoins += before.difference(&now).count() as u64;
                *before = now;
                self.commits_with_tenants += u64::from(isolated.is_some_and(|it| it.tenants > 0));
            }
            Event::Own { sub, partition, .. } => {
                let cursors = self.cursors.get(&(sub.clone(), *partition));
                self.claims_with_cursors += u64::from(cursors.is_some_and(|it| !it.is_empty()));
            }
            _ => {}
        }
    }

    /// Whether this record was already reported as stored there.
    pub(crate) fn knows(
        &self,
        partition: i64,
        offset: i64,
        group: &[u8],
        seq: Option<i64>,
    ) -> bool {
        let known = self.stored.get(&partition).and_then(|held| held.get(&offset));
        known.is_some_and(|known| known.0 == group && known.1 == seq)
    }

    /// The highest offset that was told of in a partition.
    pub(crate) fn latest(&self, partition: i64) -> Option<i64> {
        self.stored.get(&partition)?.keys().next_back().copied()
    }

    /// Records told as stored.
    pub(crate) fn records(&self) -> u64 {
        self.stored.values().map(|held| held.len() as u64).sum()
    }

    /// The most turns that one crash or handoff made run again.
    pub(crate) fn max_replay(&self) -> u64 {
        self.replays.values().copied().max().unwrap_or(0)
    }

    /// Records that failed permanently and never came back to a good end.
    pub(crate) fn away(&self) -> u64 {
        self.away.len() as u64
    }

    fn seen(&mut self, place: &Place) -> &mut Seen {
        let key = (place.sub.clone(), place.partition);
        let seen = self.seen.entry(key).or_default();
        let at = usize::try_from(place.offset).unwrap_or(0);
        if seen.len() <= at {
            seen.resize(at + 1, Seen::default());
        }
        &mut seen[at]
    }
}

fn at(place: &Place) -> (String, i64, i64) {
    (place.sub.clone(), place.partition, place.offset)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]
mod tests {
    use super::*;
    use procession_ordercheck::parse;

    fn tally(lines: &[&str]) -> Tally {
        let mut tally = Tally::default();
        for (at, line) in lines.iter().enumerate() {
            let at = at as u64 + 1;
            let line = format!("{{\"t\":{at},{line}}}");
            tally.note(at, &parse(at, &line).unwrap().1);
        }
        tally
    }

    #[test]
    fn replays_are_charged_to_the_last_crash_or_handoff_before_them() {
        let (own, crash) = (r#""e":"own","m":"a","ep":1"#, r#""e":"crash","m":"a""#);
        let begin = r#""e":"begin","o":0,"g":"x","m":"a","ep":1"#;
        let end = r#""e":"end","o":0,"g":"x","m":"a","ep":1,"v":"ok""#;
        let once = tally(&[own, begin, end, crash, own, begin, end]);
        assert_eq!((once.max_replay(), once.handoffs), (1, 0));
        let twice = tally(&[own, begin, end, crash, own, begin, end, own, begin, end, begin, end]);
        assert_eq!(twice.max_replay(), 2);
        assert_eq!(tally(&[own, begin, crash, own, begin, end]).max_replay(), 0);
    }

    #[test]
    fn an_offset_that_holds_two_records_in_one_history_is_a_contradiction() {
        let stored = r#""e":"stored","o":0,"g":"x","seq":0"#;
        let other = r#""e":"stored","o":0,"g":"x","seq":1"#;
        let same = tally(&[stored, stored]);
        assert_eq!((same.contradictions, same.records()), (0, 1));
        assert_eq!(tally(&[stored, other]).contradictions, 1);
    }

    #[test]
    fn what_failed_permanently_is_away_until_it_is_done_or_skipped() {
        let park = r#""e":"park","o":0,"g":"x","why":"no such case","scope":"group""#;
        let redrive = r#""e":"redrive","o":0,"g":"x""#;
        let skip = r#""e":"skip","o":0,"g":"x","why":"discarded""#;
        let begin = r#""e":"begin","o":0,"g":"x","m":"a","ep":1"#;
        let end = r#""e":"end","o":0,"g":"x","m":"a","ep":1,"v":"ok""#;
        let came_back = tally(&[park, redrive, begin, end]);
        assert_eq!((came_back.removed, came_back.redriven, came_back.away()), (1, 1, 0));
        assert_eq!(tally(&[park, redrive, begin]).away(), 1);
        assert_eq!(tally(&[park, skip]).away(), 0);
    }

    #[test]
    fn only_effects_after_the_first_of_a_record_are_duplicates() {
        let effect = r#""e":"effect","o":0,"g":"x","m":"a","ep":1,"res":"applied""#;
        let other = r#""e":"effect","s":"b","o":0,"g":"x","m":"a","ep":1,"res":"applied""#;
        assert_eq!(tally(&[effect, other]).duplicates, 0);
        assert_eq!(tally(&[effect, other, effect, effect]).duplicates, 2);
    }
}
