//! What a run showed, in words and as an exit code.

use std::fmt;

use procession_ordercheck::Report;

use crate::compare::Difference;
use crate::tally::Tally;

/// What the driver has done to its lives.
#[derive(Clone, Debug, Default)]
pub(crate) struct Done {
    pub(crate) lives: u64,
    /// Killed with SIGKILL.
    pub(crate) kills: u64,
    /// Stopped with SIGSTOP.
    pub(crate) stops: u64,
    /// What else was done to them, by the name that it has in the line before the last.
    pub(crate) faults: Vec<(&'static str, u64)>,
    /// What must have happened besides kills, stops and their like, and how often it has.
    pub(crate) needed: Vec<(&'static str, u64)>,
    /// What could not be done, and why.
    pub(crate) skipped: Vec<String>,
    /// Commits that were answered, or given up, after their partition was lost. Not in one process.
    pub(crate) late_commits: Option<u64>,
    /// What happened that must not, besides what the history tells.
    pub(crate) failures: Vec<String>,
}

/// A history, and what its log holds, judged.
#[derive(Debug)]
pub(crate) struct Judged {
    pub(crate) report: Report,
    pub(crate) tally: Tally,
    pub(crate) difference: Difference,
}

/// Everything there is to judge.
#[derive(Debug)]
pub(crate) struct Verdict {
    pub(crate) done: Done,
    /// One for each log.
    pub(crate) judged: Vec<Judged>,
}

/// Anomalies shown; the counts have them all.
const SHOWN: usize = 50;

impl Verdict {
    /// Nothing is wrong, and enough has happened for that to mean something.
    pub(crate) fn is_good(&self) -> bool {
        self.is_sound() && self.lacks().is_empty()
    }

    /// Nothing is wrong.
    pub(crate) fn is_sound(&self) -> bool {
        self.judged.iter().all(|judged| judged.report.is_sound())
            && self.lost() == 0
            && self.done.failures.is_empty()
    }

    /// Adds another round with the same arguments.
    #[cfg(feature = "kafka")]
    pub(crate) fn add(&mut self, Self { done, judged }: Self) {
        let all = &mut self.done;
        all.lives += done.lives;
        all.kills += done.kills;
        all.stops += done.stops;
        all.late_commits = all.late_commits.zip(done.late_commits).map(|(a, b)| a + b);
        all.failures.extend(done.failures);
        let faults = all.faults.iter_mut().zip(done.faults);
        for ((_, sum), (_, count)) in faults.chain(all.needed.iter_mut().zip(done.needed)) {
            *sum += count;
        }
        self.judged.extend(judged);
    }

    fn sum(&self, count: impl Fn(&Judged) -> u64) -> u64 {
        self.judged.iter().map(count).sum()
    }

    /// Anomalies of these codes.
    fn anomalies(&self, codes: &[usize]) -> u64 {
        codes.iter().map(|code| self.sum(|judged| judged.report.count(*code) as u64)).sum()
    }

    fn lost(&self) -> u64 {
        self.anomalies(&[4, 14])
            + self.sum(|judged| judged.difference.missing + judged.difference.unseen)
            + self.sum(|judged| judged.tally.away())
    }

    /// What did not happen, though a run without it is no evidence.
    pub(crate) fn lacks(&self) -> Vec<&'static str> {
        let needed = [
            ("record", self.sum(|judged| judged.tally.records())),
            ("kill", self.done.kills),
            ("stop", self.done.stops),
            ("handoff", self.sum(|judged| judged.tally.handoffs)),
            ("retry", self.sum(|judged| judged.tally.retries)),
            ("panic", self.sum(|judged| judged.tally.panics)),
            ("record that failed permanently", self.sum(|judged| judged.tally.removed)),
            ("record that came back", self.sum(|judged| judged.tally.redriven)),
        ];
        let needed = needed.into_iter().chain(self.done.needed.iter().copied());
        needed.filter(|(_, count)| *count == 0).map(|(what, _)| what).collect()
    }
}

/// The anomalies, the counts, and the last line.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let done = &self.done;
        for Judged { report, difference, .. } in &self.judged {
            for anomaly in report.anomalies.iter().take(SHOWN) {
                writeln!(f, "{anomaly}")?;
            }
            if report.anomalies.len() > SHOWN {
                writeln!(f, "and {} more", report.anomalies.len() - SHOWN)?;
            }
            for example in &difference.examples {
                writeln!(f, "log: {example}")?;
            }
        }
        for failure in &done.failures {
            writeln!(f, "failed: {failure}")?;
        }
        for what in &done.skipped {
            writeln!(f, "SKIPPED {what}")?;
        }
        for what in self.lacks() {
            writeln!(f, "no evidence: not one {what}")?;
        }
        write!(f, "lives={}", done.lives)?;
        for (name, count) in &done.faults {
            write!(f, " {name}={count}")?;
        }
        writeln!(
            f,
            " events={} groups={} turns={} handoffs={} retries={} panics={} released={} \
             cancelled={} removed={} redriven={} trimmed={} missing={} unseen={} anomalies={} failures={} \
             commits_with_tenants={} isolations={} rejoins={} claims_with_cursors={}",
            self.sum(|judged| judged.report.counts.events),
            self.sum(|judged| judged.report.counts.groups),
            self.sum(|judged| judged.report.counts.turns),
            self.sum(|judged| judged.tally.handoffs),
            self.sum(|judged| judged.tally.retries),
            self.sum(|judged| judged.tally.panics),
            self.sum(|judged| judged.tally.released),
            self.sum(|judged| judged.tally.cancelled),
            self.sum(|judged| judged.tally.removed),
            self.sum(|judged| judged.tally.redriven),
            self.sum(|judged| judged.difference.trimmed),
            self.sum(|judged| judged.difference.missing),
            self.sum(|judged| judged.difference.unseen),
            self.sum(|judged| judged.report.anomalies.len() as u64),
            done.failures.len(),
            self.sum(|judged| judged.tally.commits_with_tenants),
            self.sum(|judged| judged.tally.isolations),
            self.sum(|judged| judged.tally.rejoins),
            self.sum(|judged| judged.tally.claims_with_cursors),
        )?;
        write!(
            f,
            "records={} kills={} stops={} lost={} reordered={} overlaps={} zombies={} \
             duplicates={} max_replay={}",
            self.sum(|judged| judged.tally.records()),
            done.kills,
            done.stops,
            self.lost(),
            self.anomalies(&[2, 3, 9]),
            self.anomalies(&[1]),
            self.sum(|judged| judged.report.counts.zombies),
            self.sum(|judged| judged.tally.duplicates),
            self.judged.iter().map(|judged| judged.tally.max_replay()).max().unwrap_or(0),
        )?;
        done.late_commits.map_or(Ok(()), |late| write!(f, " late_commits={late}"))
    }
}
