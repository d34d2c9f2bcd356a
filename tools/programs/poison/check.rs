//! Checks the location of every event against the data.

use std::collections::{HashMap, HashSet};

use procession::dead_letter::Placed;

use crate::append::row_of;
use crate::args::PolicyName;
use crate::data::Data;
use crate::poison::Poison;

/// The state after a run.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// The effects, in their order.
    pub(crate) lines: Vec<String>,
    /// The events that the policy moved to its log and that were not redriven.
    pub(crate) letters: Vec<Placed>,
    /// How many records of the log the subscription has not finished.
    pub(crate) unfinished: u64,
}

/// Where the events of some cases are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) cases: usize,
    pub(crate) events: usize,
    /// Their effect is in the output.
    pub(crate) handled: usize,
    /// Passed over by the policy that does so.
    pub(crate) skipped: usize,
    /// In the dead-letter or park log.
    pub(crate) moved: usize,
    /// Still in the log of events: from the bad one on, behind a block.
    pub(crate) blocked: usize,
    /// Lost.
    pub(crate) lost: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) bad: Tally,
    pub(crate) others: Tally,
    /// Events that ran before one that comes first, and lines that no event writes.
    pub(crate) reordered: usize,
    /// The first cases with a bad event, each event a sign.
    pub(crate) sample: Vec<(String, String)>,
}

/// The number of cases to show.
const SHOWN: usize = 6;

impl Verdict {
    pub(crate) const fn holds(&self) -> bool {
        self.lost() == 0 && self.reordered == 0
    }

    pub(crate) const fn lost(&self) -> usize {
        self.bad.lost + self.others.lost
    }
}

pub(crate) fn check(data: &Data, poison: &Poison, policy: PolicyName, found: &Found) -> Verdict {
    let mut verdict = Verdict::default();
    let letters: HashSet<usize> =
        found.letters.iter().filter_map(|(_, letter)| row_of(&letter.stored.record)).collect();
    // By case, in the order of effects. An event may be repeated after a crash; its first effect counts.
    let (effects, mut seen) = (data.effects(), HashSet::new());
    let mut done: HashMap<&str, Vec<usize>> = HashMap::new();
    for line in &found.lines {
        match effects.get(line) {
            Some((case, index)) if seen.insert((*case, *index)) => {
                done.entry(case).or_default().push(*index);
            }
            Some(_) => {}
            None => verdict.reordered += 1,
        }
    }
    let mut cases: Vec<_> = data.cases.iter().collect();
    cases.sort_unstable_by_key(|(_, rows)| rows[0]);
    for (case, rows) in cases {
        let is_late = |index: usize| policy.leaves_behind() && poison.is_bad(rows[index]);
        let done = done.get(case.as_str()).map_or(&[][..], Vec::as_slice);
        verdict.reordered += overtakings(rows.len(), done, is_late);
        let near = poison.is_near(rows[0]);
        let tally = if near { &mut verdict.bad } else { &mut verdict.others };
        (tally.cases, tally.events) = (tally.cases + 1, tally.events + rows.len());
        let (mut signs, mut behind_bad) = (String::new(), false);
        for (index, row) in rows.iter().enumerate() {
            let bad = poison.is_bad(*row);
            let handled = seen.contains(&(case.as_str(), index));
            behind_bad |= bad && !handled;
            let (count, sign) = if handled {
                (&mut tally.handled, '+')
            } else if letters.contains(row) {
                (&mut tally.moved, if bad { 'x' } else { '.' })
            } else if policy == PolicyName::Skip && bad {
                (&mut tally.skipped, 'x')
            } else if policy == PolicyName::Block && behind_bad {
                (&mut tally.blocked, if bad { 'x' } else { '.' })
            } else {
                (&mut tally.lost, '?')
            };
            *count += 1;
            signs.push(sign);
        }
        if near && verdict.sample.len() < SHOWN {
            verdict.sample.push((case.clone(), signs));
        }
    }
    // What waits in the log must wait there for this subscription too.
    let passed = verdict.bad.blocked.saturating_sub(found.unfinished as usize);
    verdict.bad.blocked -= passed;
    verdict.bad.lost += passed;
    verdict
}

/// How many events overtook an earlier one. Events that the policy leaves behind block no others,
/// but are ordered among themselves.
fn overtakings(events: usize, done: &[usize], is_late: impl Fn(usize) -> bool) -> usize {
    let of_kind = |late: bool| {
        let mut expected = (0..events).filter(|index| is_late(*index) == late);
        let done = done.iter().filter(|index| is_late(**index) == late);
        done.filter(|index| expected.next() != Some(**index)).count()
    };
    of_kind(false) + of_kind(true)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// Two cases of four events; the second event of the first one is bad.
    fn stage() -> (Data, Poison) {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "case,activity,resource,timestamp").unwrap();
        for n in 0..8 {
            writeln!(file, "{},step {n},r,t", ["a", "b"][n % 2]).unwrap();
        }
        let data = crate::data::read(file.path(), "case").unwrap();
        let poison = Poison::new(&data, (0..8).map(|row| row == 2).collect());
        (data, poison)
    }

    /// The effects of these events: case and place.
    fn lines(events: &[(&str, usize)]) -> Vec<String> {
        let step = |case: &str, index: usize| index * 2 + usize::from(case == "b");
        events.iter().map(|(c, i)| format!("{c},{i},step {},t", step(c, *i))).collect()
    }

    const B: [(&str, usize); 4] = [("b", 0), ("b", 1), ("b", 2), ("b", 3)];

    fn judge(policy: PolicyName, of_a: &[usize], unfinished: u64) -> Verdict {
        let (data, poison) = stage();
        let mut events = B.to_vec();
        events.extend(of_a.iter().map(|index| ("a", *index)));
        let found = Found { lines: lines(&events), unfinished, ..Found::default() };
        check(&data, &poison, policy, &found)
    }

    #[test]
    fn a_skipped_event_is_not_lost_but_any_other_is() {
        let verdict = judge(PolicyName::Skip, &[0, 2, 3], 0);
        assert!(verdict.holds() && verdict.bad.skipped == 1, "{verdict:?}");
        assert_eq!(judge(PolicyName::Skip, &[0, 2], 0).lost(), 1);
        assert_eq!(judge(PolicyName::Park, &[0, 2, 3], 0).lost(), 1);
    }

    #[test]
    fn a_blocked_case_is_lost_once_progress_has_passed_it() {
        let verdict = judge(PolicyName::Block, &[0], 3);
        assert!(verdict.holds() && verdict.bad.blocked == 3, "{verdict:?}");
        assert_eq!(judge(PolicyName::Block, &[0], 1).lost(), 2);
    }

    #[test]
    fn an_event_that_overtakes_is_found_out_where_the_policy_holds_its_case() {
        assert_eq!(judge(PolicyName::Block, &[0, 2], 2).reordered, 1);
        assert_eq!(judge(PolicyName::DeadLetter, &[0, 2, 3, 1], 0).reordered, 0);
        assert_ne!(judge(PolicyName::DeadLetter, &[0, 3, 2, 1], 0).reordered, 0);
    }

    #[test]
    fn a_repeat_after_a_crash_is_no_fault_and_a_strange_line_is_one() {
        assert!(judge(PolicyName::Park, &[0, 1, 0, 1, 2, 3], 0).holds());
        let (data, poison) = stage();
        let mut lines = lines(&B);
        lines.push("b,4,step 9,t".to_owned());
        let found = Found { lines, ..Found::default() };
        assert_eq!(check(&data, &poison, PolicyName::Park, &found).reordered, 1);
    }
}
