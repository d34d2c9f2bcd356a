//! The result of a check: anomalies and counts.

use std::fmt;

/// The codes and names of the anomalies, in order.
const NAMES: [&str; 15] = [
    "overlap",
    "effect inversion",
    "overtake",
    "lost",
    "commit ahead",
    "commit regress",
    "zombie effect",
    "split route",
    "send inversion",
    "phantom",
    "duplicate execution",
    "dedup leak",
    "dead-letter order",
    "silent drop",
    "cascade",
];

/// One violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// The number of the rule: 3 is A3.
    pub code: usize,
    /// The group, if the rule concerns one.
    pub group: Option<Vec<u8>>,
    /// The partition, if any.
    pub partition: Option<i64>,
    /// The offset, if any.
    pub offset: Option<i64>,
    /// The lines that show it, ascending.
    pub lines: Vec<u64>,
    /// What happened.
    pub why: String,
}

impl Anomaly {
    /// The name of the rule.
    pub fn name(&self) -> &'static str {
        NAMES[self.code - 1]
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "A{} {}", self.code, self.name())?;
        if let Some(group) = &self.group {
            write!(f, " group={}", shown(group))?;
        }
        if let Some(partition) = self.partition {
            write!(f, " partition={partition}")?;
        }
        if let Some(offset) = self.offset {
            write!(f, " offset={offset}")?;
        }
        let lines: Vec<String> = self.lines.iter().map(u64::to_string).collect();
        write!(f, " lines={}: {}", lines.join(","), self.why)
    }
}

/// A group as one word: itself where it is plain, quoted where it is text, hex where it is not.
pub(crate) fn shown(group: &[u8]) -> String {
    match str::from_utf8(group) {
        Ok(text)
            if !text.is_empty()
                && text.chars().all(|c| c.is_alphanumeric() || "-_./:@#".contains(c)) =>
        {
            text.to_owned()
        }
        Ok(text) => format!("{text:?}"),
        Err(_) => {
            let digits: String = group.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("hex:{digits}")
        }
    }
}

/// What the history contains. A run without retries or handoffs is no evidence about them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Lines.
    pub events: u64,
    /// Distinct groups in any line.
    pub groups: u64,
    /// Turns begun.
    pub turns: u64,
    /// Turns with an attempt number above 1.
    pub retries: u64,
    /// Member crashes.
    pub crashes: u64,
    /// Claims of a partition after its first.
    pub handoffs: u64,
    /// Turns of records that had already succeeded.
    pub replays: u64,
    /// Turns that outlived the epoch of their member.
    pub zombies: u64,
}

/// The result of checking a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The anomalies, ordered by the last line of each.
    pub anomalies: Vec<Anomaly>,
    /// What the history contains.
    pub counts: Counts,
}

impl Report {
    /// The number of anomalies of one rule: 3 for A3.
    pub fn count(&self, code: usize) -> usize {
        self.anomalies.iter().filter(|anomaly| anomaly.code == code).count()
    }

    /// Whether there are no anomalies.
    pub fn is_sound(&self) -> bool {
        self.anomalies.is_empty()
    }
}

/// One line per anomaly, then a line of counts.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for anomaly in &self.anomalies {
            writeln!(f, "{anomaly}")?;
        }
        let c = &self.counts;
        write!(
            f,
            "events={} groups={} turns={} retries={} crashes={} handoffs={} replays={} zombies={}",
            c.events, c.groups, c.turns, c.retries, c.crashes, c.handoffs, c.replays, c.zombies
        )?;
        for code in 1..=NAMES.len() {
            write!(f, " A{code}={}", self.count(code))?;
        }
        writeln!(f, " anomalies={}", self.anomalies.len())
    }
}
