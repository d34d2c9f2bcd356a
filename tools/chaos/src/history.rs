//! The combined history of all lives: each life writes one of its own, and when it is dead its lines are
//! judged and appended here. So nobody ever writes to a file that somebody else writes to.
//!
//! The history of a life begins with a line that only says where it goes on: at which ticket, and,
//! by the number of a record, at which million of numbers. That line is not part of the history.
//! On a file log, `pause` and `resume` are not told: only the driver knows of them, and they change no verdict.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use procession_ordercheck::{Checker, Event, Malformed, Options, Report, parse_with_isolated};

use crate::barriers::Barriers;
use crate::tally::Tally;
use crate::worker::CASCADING;

/// Judges and keeps what lives have written.
pub(crate) struct CombinedHistory {
    out: BufWriter<File>,
    life: PathBuf,
    ticket: i64,
    line: u64,
    checker: Checker,
    /// Judges the subscription that always cascades, for that alone (A15).
    cascade: Checker,
    /// Only for a resized log.
    barriers: Option<Barriers>,
    pub(crate) tally: Tally,
}

/// Numbers of records that a life has for itself, as the recorder counts them.
const NUMBERS: u64 = 1_000_000;

/// Records of a partition that one crash or handoff may make a subscription repeat. A commit interval
/// and what was running come to some dozens; progress that stands still would soon pass this.
const MAX_REPLAY: u64 = 1000;

impl CombinedHistory {
    /// Starts a history in `out`; lives write to `life`.
    pub(crate) fn begin(out: &Path, life: PathBuf) -> io::Result<Self> {
        Self::with_options(out, life, Options::default())
    }

    /// The same for a topic of Kafka's, where a group is a key in one partition. Its lives go on
    /// beside each other, and the caller merges their histories. Only a `pause` excuses a zombie.
    #[cfg(any(test, feature = "kafka"))]
    pub(crate) fn of_topic(out: &Path) -> io::Result<Self> {
        let options = Options { partition_scope: true, ..Options::default() };
        let history = Self::with_options(out, PathBuf::new(), options)?;
        Ok(Self { checker: history.checker.strict_zombies(true), ..history })
    }

    /// The same for a resized file log with one subscription. Its `barrier` events are derived.
    pub(crate) fn of_resized_log(out: &Path) -> io::Result<Self> {
        Ok(Self { barriers: Some(Barriers::default()), ..Self::begin(out, PathBuf::new())? })
    }

    fn with_options(out: &Path, life: PathBuf, options: Options) -> io::Result<Self> {
        Ok(Self {
            out: BufWriter::new(File::create(out)?),
            life,
            ticket: 0,
            line: 0,
            checker: Checker::new(Options { max_replay: Some(MAX_REPLAY), ..options }),
            cascade: Checker::new(Options { cascade: true, ..options }),
            barriers: None,
            tally: Tally::default(),
        })
    }

    /// Where the next life, counted from 1, is to write.
    pub(crate) fn next_life(&self, number: u64) -> io::Result<&Path> {
        mark(&self.life, self.ticket, number)?;
        Ok(&self.life)
    }

    /// Takes in what a life has written, and ends it: if it was killed, so were its members.
    pub(crate) fn take_life(&mut self, killed: bool) -> io::Result<()> {
        let text = fs::read(&self.life)?;
        // Of a torn last line nothing is known.
        let whole = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let text = std::str::from_utf8(&text[..whole])
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        let mut members = BTreeSet::new();
        for line in text.lines().skip(1) {
            if let Some(member) = self.take(line)? {
                members.insert(member);
            }
        }
        if killed {
            for member in members {
                self.add(&format!("\"e\":\"crash\",\"m\":\"{member}\""))?;
            }
        }
        self.out.flush()
    }

    /// The end of the history, and the verdict on its order.
    pub(crate) fn finish(mut self) -> io::Result<(Report, Tally)> {
        self.add("\"e\":\"finish\"")?;
        self.out.flush()?;
        let (mut report, cascade) = (self.checker.finish(), self.cascade.finish());
        report.anomalies.extend(cascade.anomalies.into_iter().filter(|found| found.code == 15));
        Ok((report, self.tally))
    }

    /// An event without its ticket and braces.
    pub(crate) fn add(&mut self, event: &str) -> io::Result<()> {
        let line = format!("{{\"t\":{},{event}}}", self.ticket + 1);
        self.take(&line).map(drop)
    }

    /// The same of a turn that outlived its claim, and ended well: the new owner may have called its record
    /// dead meanwhile, which it could not know.
    pub(crate) fn add_of_zombie(&mut self, event: &str) -> io::Result<()> {
        let line = format!("{{\"t\":{},{event}}}", self.ticket + 1);
        self.judge(&line, false).map(drop)
    }

    /// Judges a line; the member that it names, if it owns a partition from now on.
    fn take(&mut self, line: &str) -> io::Result<Option<String>> {
        self.judge(line, true)
    }

    fn judge(&mut self, line: &str, may_cascade: bool) -> io::Result<Option<String>> {
        let odd = |e: Malformed| io::Error::new(io::ErrorKind::InvalidData, e.to_string());
        self.line += 1;
        writeln!(self.out, "{line}")?;
        let (ticket, event, isolated) = parse_with_isolated(self.line, line).map_err(odd)?;
        self.checker.line(line).map_err(odd)?;
        let cascades = |name: &str| may_cascade && name.ends_with(CASCADING.name());
        if subscription(&event).is_none_or(cascades) {
            self.cascade.line(line).map_err(odd)?;
        } else {
            // Nothing to it, but a line: the numbers stay the same.
            let nothing = format!("{{\"t\":{ticket},\"e\":\"resume\",\"m\":\"-\"}}");
            self.cascade.line(&nothing).map_err(odd)?;
        }
        self.ticket = ticket;
        self.tally.note_cursors(&event, isolated.as_ref());
        let member = self.tally.note(self.line, &event);
        for barrier in self.barriers.as_mut().map(|it| it.note(&event)).unwrap_or_default() {
            self.add(&barrier)?;
        }
        Ok(member)
    }
}

/// Whose event it is, if it is not one of all subscriptions.
fn subscription(event: &Event) -> Option<&str> {
    match event {
        Event::Begin { place, .. }
        | Event::End { place, .. }
        | Event::Effect { place, .. }
        | Event::Part { place, .. }
        | Event::Redrive { place } => Some(&place.sub),
        Event::Own { sub, .. }
        | Event::Drop { sub, .. }
        | Event::Commit { sub, .. }
        | Event::Reset { sub, .. } => Some(sub),
        _ => None,
    }
}

/// Begins the history of a life, counted from 1.
pub(crate) fn mark(history: &Path, ticket: i64, number: u64) -> io::Result<()> {
    let seq = number * NUMBERS - 1;
    let mark = format!(
        "{{\"t\":{ticket},\"e\":\"send\",\"g\":\"(mark)\",\"seq\":{seq},\"res\":\"unknown\"}}\n"
    );
    fs::write(history, mark)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]
mod tests {
    use super::*;

    #[test]
    fn only_where_every_life_cascades_nothing_may_end_well_behind_a_dead_record() {
        let judged = |subscription: &str| {
            let folder = tempfile::tempdir().unwrap();
            let mut history =
                CombinedHistory::begin(&folder.path().join("out"), PathBuf::new()).unwrap();
            let by = format!("\"s\":\"{subscription}\",\"g\":\"x\"");
            for event in [
                "\"e\":\"stored\",\"o\":0,\"g\":\"x\"".to_owned(),
                "\"e\":\"stored\",\"o\":1,\"g\":\"x\"".to_owned(),
                format!("\"e\":\"dead\",\"o\":0,\"why\":\"no such case\",{by}"),
                format!("\"e\":\"begin\",\"o\":1,\"m\":\"a\",\"ep\":1,{by}"),
                format!("\"e\":\"end\",\"o\":1,\"m\":\"a\",\"ep\":1,\"v\":\"ok\",{by}"),
            ] {
                history.add(&event).unwrap();
            }
            let (report, tally) = history.finish().unwrap();
            assert_eq!(tally.away(), 1);
            report.anomalies.into_iter().map(|found| (found.code, found.lines)).collect::<Vec<_>>()
        };
        assert_eq!(judged("handlers"), []);
        assert_eq!(judged("batches"), [(15, vec![3, 5])]);
    }

    #[test]
    fn a_moved_group_may_begin_only_after_its_old_partition_has_finished() {
        let turn = |partition: u32| {
            let of = format!(r#""g":"x","p":{partition},"o":0,"m":"a","ep":1"#);
            [format!(r#""e":"begin",{of}"#), format!(r#""e":"end",{of},"v":"ok""#)]
        };
        let anomalies = |partitions: [u32; 2]| {
            let folder = tempfile::tempdir().unwrap();
            let mut history = CombinedHistory::of_resized_log(&folder.path().join("out")).unwrap();
            history.add(r#""e":"stored","g":"x","p":0,"o":0"#).unwrap();
            history.add(r#""e":"route","g":"x","p":1,"re":1"#).unwrap();
            history.add(r#""e":"stored","g":"x","p":1,"o":0"#).unwrap();
            for event in partitions.into_iter().flat_map(turn) {
                history.add(&event).unwrap();
            }
            let (report, _) = history.finish().unwrap();
            report.anomalies.iter().map(|found| found.code).collect::<BTreeSet<_>>()
        };
        assert_eq!(anomalies([0, 1]), BTreeSet::new());
        assert_eq!(anomalies([1, 0]), BTreeSet::from([3, 8]));
    }
}
