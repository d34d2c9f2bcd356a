//! One history of many: each process has written its own, under tickets of one clock.
//!
//! What no process could know is judged here: whether another one had claimed the partition between
//! a question to the store and the line that tells of its answer. Then nobody can say which came
//! first, and an `ok` becomes `unknown`, as the recorder does it within one process.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Lines};
use std::path::PathBuf;

use procession_ordercheck::{Committed, Event, Parting, Place, Verdict, parse};

use crate::compare::Held;
use crate::history::CombinedHistory;

/// A history to be joined: the lines after the first `skipped`, all above the ticket `since`.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) path: PathBuf,
    /// Whose it is, if it is a member's.
    pub(crate) member: String,
    pub(crate) since: i64,
    pub(crate) skipped: usize,
}

/// What the history calls the member, or the producer, of a life.
pub(crate) fn member_name(life: u64) -> String {
    format!("life{life}")
}

/// What only the combined history shows.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// Commits that were unanswered when the partition was lost, or answered after that.
    pub(crate) late_commits: u64,
    /// Partitions that were given to another member while theirs stood still.
    pub(crate) taken_from_stopped: u64,
    /// Effects that the sink refused.
    pub(crate) fenced: u64,
    /// Records that a compaction removed between two members.
    pub(crate) compacted: u64,
    /// Groups that were parked since the progress of their partition was as long as it may be.
    pub(crate) parked_when_full: u64,
}

/// Why those were, as their letters say. The budget of records and bytes is never used up here.
const FULL: &str = "its partition was full";

/// Merges the histories of a topic, in the order of the clock. `compacted` is what it holds in the end, by
/// partition, if compactions remove records from it.
pub(crate) fn join(
    mut parts: Vec<Part>,
    compacted: &[Held],
    history: &mut CombinedHistory,
    seen: &mut Seen,
) -> io::Result<()> {
    parts.sort_by_key(|part| Reverse(part.since));
    let mut open: HashMap<usize, Lines<BufReader<File>>> = HashMap::new();
    let mut next: BinaryHeap<Reverse<(i64, usize, String)>> = BinaryHeap::new();
    let mut judge = Judge::new(compacted, seen);
    let mut opened = Vec::new();
    loop {
        // Only the histories of those who lived at this moment are open.
        while let Some(part) = parts.last()
            && next.peek().is_none_or(|Reverse((ticket, ..))| part.since <= *ticket)
        {
            let mut lines = BufReader::new(File::open(&part.path)?).lines();
            (0..part.skipped).for_each(|_| drop(lines.next()));
            advance(opened.len(), &mut lines, &mut next)?;
            open.insert(opened.len(), lines);
            opened.extend(parts.pop().map(|part| part.member));
        }
        let Some(Reverse((ticket, from, line))) = next.pop() else { return Ok(()) };
        if let Some(lines) = open.get_mut(&from)
            && !advance(from, lines, &mut next)?
        {
            open.remove(&from);
        }
        judge.take(ticket, &opened[from], &line, history)?;
    }
}

/// Whether there was a next line. Of one that was torn by a kill nothing is known.
fn advance(
    from: usize,
    lines: &mut Lines<BufReader<File>>,
    next: &mut BinaryHeap<Reverse<(i64, usize, String)>>,
) -> io::Result<bool> {
    let Some(line) = lines.next().transpose()? else { return Ok(false) };
    let Ok((ticket, _)) = parse(0, &line) else { return Ok(false) };
    next.push(Reverse((ticket, from, line)));
    Ok(true)
}

/// A partition, as a subscription sees it.
type Share = (String, i64);

#[derive(Debug)]
struct Judge<'a> {
    compacted: &'a [Held],
    /// Each epoch above all before it, when it was told of, and whose it is.
    owners: HashMap<Share, Vec<(i64, i64, String)>>,
    /// When a member has let go, by epoch.
    dropped: HashMap<(Share, i64), i64>,
    stopped: HashSet<String>,
    /// Of a compacted topic: records that somebody has seen, and that are gone in the end and not
    /// done, by partition.
    vanished: HashMap<i64, BTreeMap<i64, Vec<u8>>>,
    /// Records that lie in the topic of letters, and so are there whatever a compaction removes.
    letters: HashSet<(i64, i64)>,
    seen: &'a mut Seen,
}

impl<'a> Judge<'a> {
    fn new(compacted: &'a [Held], seen: &'a mut Seen) -> Self {
        let (owners, dropped, stopped) = (HashMap::new(), HashMap::new(), HashSet::new());
        let (vanished, letters) = (HashMap::new(), HashSet::new());
        Self { compacted, owners, dropped, stopped, vanished, letters, seen }
    }

    fn take(
        &mut self,
        ticket: i64,
        member: &str,
        line: &str,
        history: &mut CombinedHistory,
    ) -> io::Result<()> {
        let (_, event) = parse(0, line).map_err(|e| io::Error::other(e.to_string()))?;
        // Behind the ticket.
        let words = line.split_once(',').map_or("", |(_, words)| words);
        let words = words.strip_suffix('}').unwrap_or(words);
        let asked = words.rsplit_once(",\"asked\":").and_then(|(_, asked)| asked.parse().ok());
        let asked: i64 = asked.unwrap_or(ticket);
        match &event {
            Event::Own { sub, partition, owner } => {
                let share = (sub.clone(), *partition);
                if self.newer(&share, owner.epoch).is_some_and(|since| since > asked) {
                    return Ok(());
                }
                let owners = self.owners.entry(share).or_default();
                if let Some((_, _, before)) = owners.last()
                    && self.stopped.contains(before)
                {
                    self.seen.taken_from_stopped += 1;
                }
                if owners.last().is_none_or(|(top, ..)| *top < owner.epoch) {
                    owners.push((owner.epoch, ticket, owner.member.clone()));
                }
                history.add(words)?;
                return self.pass_vanished(sub, *partition, None, history);
            }
            Event::Commit { sub, partition, owner, result, .. } => {
                let share = (sub.clone(), *partition);
                let newer = self.newer(&share, owner.epoch).is_some_and(|since| since > asked);
                let gone = self.dropped.get(&(share, owner.epoch)).is_some_and(|at| *at > asked);
                self.seen.late_commits += u64::from(newer || gone);
                if newer && *result == Committed::Ok {
                    return history.add(&words.replace("\"res\":\"ok\"", "\"res\":\"unknown\""));
                }
            }
            Event::Drop { sub, partition, owner, .. } => {
                self.dropped.insert(((sub.clone(), *partition), owner.epoch), ticket);
            }
            Event::Pause { member } => drop(self.stopped.insert(member.clone())),
            Event::Resume { member } | Event::Crash { member } => {
                self.stopped.remove(member);
            }
            Event::Effect { result: procession_ordercheck::Applied::Fenced, .. } => {
                self.seen.fenced += 1;
            }
            Event::Stored { partition, offset, group, seq } => {
                if history.tally.knows(*partition, *offset, group, *seq) {
                    return Ok(());
                }
                self.note_vanished(*partition, *offset, group);
                let latest = history.tally.latest(*partition);
                history.add(words)?;
                // Told by a zombie, of what it had read once: the owner was there, and did not find it.
                if latest.is_some_and(|latest| *offset < latest)
                    && let Some((sub, _)) = self.owners.keys().find(|(_, of)| of == partition)
                {
                    self.pass_vanished(&sub.clone(), *partition, Some(*offset), history)?;
                }
                return Ok(());
            }
            Event::Begin { place, .. } => {
                self.note_vanished(place.partition, place.offset, &place.group);
            }
            Event::End { place, verdict: Verdict::Ok, owner, .. } => {
                self.unvanish(place);
                let share = (place.sub.clone(), place.partition);
                if self.newer(&share, owner.epoch).is_some() {
                    return history.add_of_zombie(words);
                }
            }
            // The next owner has found its letter, and told of it; or it does not count.
            Event::Part { place, parting, .. } if *parting != Parting::Skip => {
                if self.is_over(place, member) {
                    return Ok(());
                }
                self.seen.parked_when_full += u64::from(words.contains(FULL));
                self.unvanish(place);
                self.letters.insert((place.partition, place.offset));
            }
            Event::Redrive { place } if self.is_over(place, member) => return Ok(()),
            _ => {}
        }
        history.add(words)
    }

    /// Since when a newer epoch has the partition.
    fn newer(&self, share: &Share, epoch: i64) -> Option<i64> {
        let newer = self.owners.get(share)?.iter().find(|(held, ..)| *held > epoch);
        newer.map(|(_, since, _)| *since)
    }

    /// Whether another member has the partition, as far as is known.
    fn is_over(&self, place: &Place, member: &str) -> bool {
        let owners = self.owners.get(&(place.sub.clone(), place.partition));
        owners.and_then(|owners| owners.last()).is_some_and(|(.., owner)| owner != member)
    }

    fn unvanish(&mut self, place: &Place) {
        if let Some(vanished) = self.vanished.get_mut(&place.partition) {
            vanished.remove(&place.offset);
        }
    }

    fn note_vanished(&mut self, partition: i64, offset: i64, group: &[u8]) {
        if self.letters.contains(&(partition, offset)) {
            return;
        }
        let held = usize::try_from(partition).ok().and_then(|number| self.compacted.get(number));
        if held.is_some_and(|held| !held.contains_key(&offset)) {
            self.vanished.entry(partition).or_default().insert(offset, group.to_vec());
        }
    }

    /// A new owner reads the partition again, so deleted records need not be handled. Those that still exist start
    /// again, and then count again. Applies to the whole partition, or to `only` one record.
    fn pass_vanished(
        &mut self,
        sub: &str,
        partition: i64,
        only: Option<i64>,
        history: &mut CombinedHistory,
    ) -> io::Result<()> {
        let vanished = self.vanished.entry(partition).or_default();
        let passed = match only {
            Some(offset) => {
                vanished.remove(&offset).map(|group| (offset, group)).into_iter().collect()
            }
            None => std::mem::take(vanished),
        };
        for (offset, group) in passed {
            self.seen.compacted += 1;
            let group = String::from_utf8_lossy(&group);
            history.add(&format!(
                "\"e\":\"skip\",\"s\":\"{sub}\",\"p\":{partition},\"o\":{offset},\"g\":\"{group}\",\
                 \"why\":\"compacted\""
            ))?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]
mod tests {
    use super::*;
    use std::fs;

    /// Joins these histories, each its lines without braces; what comes out, without tickets.
    fn joined(histories: &[&[&str]], compacted: &[Held]) -> (Vec<String>, Seen) {
        let folder = tempfile::tempdir().unwrap();
        let parts = histories.iter().enumerate().map(|(number, lines)| {
            let path = folder.path().join(number.to_string());
            let lines: String = lines.iter().map(|line| format!("{{{line}}}\n")).collect();
            fs::write(&path, lines).unwrap();
            let member = ["a", "b"][number % 2].to_owned();
            Part { path, member, since: number as i64, skipped: 0 }
        });
        let out = folder.path().join("out");
        let (mut history, mut seen) = (CombinedHistory::of_topic(&out).unwrap(), Seen::default());
        join(parts.collect(), compacted, &mut history, &mut seen).unwrap();
        history.finish().unwrap();
        let text = fs::read_to_string(out).unwrap();
        (text.lines().map(|line| line.split_once(',').unwrap().1.to_owned()).collect(), seen)
    }

    const OWN_1: &str = r#""t":10,"e":"own","m":"a","ep":1,"asked":5"#;
    const OWN_2: &str = r#""t":30,"e":"own","m":"b","ep":2,"asked":25"#;

    #[test]
    fn a_commit_is_unknown_if_another_process_claimed_before_its_answer_came() {
        let commit = |ticket, asked| {
            format!(
                r#""t":{ticket},"e":"commit","o":0,"done":[],"m":"a","ep":1,"res":"ok","asked":{asked}"#
            )
        };
        for (asked, result, late) in [(20, "unknown", 1), (35, "ok", 0)] {
            let (lines, seen) = joined(&[&[OWN_1, &commit(40, asked)], &[OWN_2]], &[]);
            assert!(lines[2].contains(&format!("\"res\":\"{result}\"")), "{lines:?}");
            assert_eq!(seen.late_commits, late);
        }
    }

    #[test]
    fn a_claim_that_was_told_of_after_a_newer_one_is_left_out() {
        let late = r#""t":40,"e":"own","m":"a","ep":1,"asked":20"#;
        let (lines, _) = joined(&[&[late], &[OWN_2]], &[]);
        assert_eq!(lines.iter().filter(|line| line.contains("own")).count(), 1);
    }

    #[test]
    fn what_a_member_moves_away_counts_only_while_it_owns_the_partition() {
        let park =
            |ticket| format!(r#""t":{ticket},"e":"park","o":0,"g":"x","why":"","scope":"group""#);
        for (ticket, told) in [(20, true), (40, false)] {
            let (lines, _) = joined(&[&[OWN_1, &park(ticket)], &[OWN_2]], &[]);
            assert_eq!(lines.iter().any(|line| line.contains("park")), told, "{lines:?}");
        }
    }

    #[test]
    fn only_the_turn_of_a_member_that_was_stopped_may_overlap() {
        let overlaps = |pause: &str| {
            let lines = [
                r#""e":"stored","o":0,"g":"x""#,
                r#""e":"own","m":"a","ep":1"#,
                r#""e":"begin","o":0,"g":"x","m":"a","ep":1"#,
                pause,
                r#""e":"own","m":"b","ep":2"#,
                r#""e":"begin","o":0,"g":"x","m":"b","ep":2"#,
            ];
            let folder = tempfile::tempdir().unwrap();
            let mut history = CombinedHistory::of_topic(&folder.path().join("out")).unwrap();
            lines.iter().for_each(|line| history.add(line).unwrap());
            history.finish().unwrap().0.count(1)
        };
        assert_eq!(overlaps(r#""e":"pause","m":"a""#), 0);
        assert_eq!(overlaps(r#""e":"pause","m":"c""#), 1);
    }

    #[test]
    fn a_line_that_a_kill_has_torn_ends_its_history_alone() {
        let (lines, _) = joined(&[&[OWN_1, r#""t":20,"e":"ow"#], &[OWN_2]], &[]);
        assert_eq!(lines.len(), 3, "two claims and the end: {lines:?}");
    }

    #[test]
    fn a_record_that_was_compacted_away_between_two_members_is_skipped() {
        let stored = |offset| format!(r#""t":1{offset},"e":"stored","o":{offset},"g":"x""#);
        let latest = Held::from([(2, (b"x".to_vec(), None))]);
        let (lines, seen) = joined(&[&[OWN_1, &stored(1), &stored(2)], &[OWN_2]], &[latest]);
        assert!(lines[4].contains(r#""e":"skip""#) && lines[4].contains(r#""o":1"#), "{lines:?}");
        assert_eq!(seen.compacted, 1);
    }
}
