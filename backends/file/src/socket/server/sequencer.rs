//! Keeps the appends of one connection in order, also when one fails.
//!
//! One run of appends is in the log at a time, as a single batch, so a full disk refuses a suffix of it. The appends
//! that arrive meanwhile form the next run, and share the next sync.

use std::collections::VecDeque;

use procession_core::{Batch, OneOrMany, Outcome, Stamp};

use crate::socket::protocol::{Append, AppendResult, Response};

/// The connection is not read while the waiting appends take this much memory.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// An estimate of the memory of a decoded request or record, without its contents.
const OVERHEAD_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Sequencer {
    waiting: VecDeque<(u64, Append)>,
    waiting_bytes: usize,
    /// The request ids and record counts of the run in the log.
    running: Vec<(u64, usize)>,
    running_generation: u64,
    /// The highest generation with a failed append.
    failed: Option<u64>,
}

#[derive(Debug)]
pub(super) enum Step {
    /// Append this batch, whose requests start at these record indexes, and then call [`Sequencer::finish`].
    Append(Batch, Vec<usize>),
    /// Refuse this request, because it would overtake a failed one.
    Refuse(u64),
}

impl Sequencer {
    pub(super) fn push(&mut self, id: u64, append: Append) {
        self.waiting_bytes += memory(&append);
        self.waiting.push_back((id, append));
    }

    pub(super) const fn is_full(&self) -> bool {
        self.waiting_bytes >= WAITING_BYTES_MAX
    }

    /// Drops the appends that have not started.
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
        self.waiting_bytes = 0;
    }

    /// `None` while a run is in the log, or if nothing waits.
    pub(super) fn next(&mut self) -> Option<Step> {
        if !self.running.is_empty() {
            return None;
        }
        let (id, mut run) = self.pop()?;
        if Some(run.generation) <= self.failed {
            return Some(Step::Refuse(id));
        }
        self.running.push((id, run.records.len()));
        self.running_generation = run.generation;
        let mut starts = vec![0];
        while self.waiting.front().is_some_and(|(_, next)| continues(&run, next))
            && let Some((id, next)) = self.pop()
        {
            self.running.push((id, next.records.len()));
            starts.push(run.records.len());
            run.records.extend(next.records);
        }
        let Append { durability, stamp, records, .. } = run;
        let batch = Batch { records: OneOrMany::Many(records), durability, stamp, permit: None };
        Some(Step::Append(batch, starts))
    }

    /// Takes the outcomes of the run and the number of its first record, and returns a response for each request.
    pub(super) fn finish(
        &mut self,
        outcomes: OneOrMany<Outcome>,
        mut base: Option<u64>,
    ) -> Vec<(u64, Response)> {
        let mut failed = false;
        let mut results = outcomes.into_iter().map(|outcome| match outcome {
            Outcome::Stored(receipt) => AppendResult::Stored { receipt },
            Outcome::Refused(_, error) => AppendResult::Refused { error },
            Outcome::Unknown(error) => AppendResult::Unknown { error },
            _ => unreachable!("the file log has no other outcomes"),
        });
        let respond = |(id, count)| {
            let results: Vec<_> = results.by_ref().take(count).collect();
            failed |= results.iter().any(AppendResult::is_failure);
            let response = Response::Appended { base, results };
            base = base.map(|base| base.saturating_add(count as u64));
            (id, response)
        };
        let responses = self.running.drain(..).map(respond).collect();
        if failed {
            self.failed = Some(self.running_generation);
        }
        responses
    }

    fn pop(&mut self) -> Option<(u64, Append)> {
        let (id, append) = self.waiting.pop_front()?;
        self.waiting_bytes -= memory(&append);
        Some((id, append))
    }
}

/// Whether `next` has the same meaning as further records of `run`.
fn continues(run: &Append, next: &Append) -> bool {
    let after = |base: u64| base.saturating_add(run.records.len() as u64);
    let stamp = run.stamp.map(|stamp| Stamp { base: stamp.base.map(after), ..stamp });
    (run.generation, run.durability, stamp) == (next.generation, next.durability, next.stamp)
}

fn memory(append: &Append) -> usize {
    let records = append.records.iter().map(|(_, record)| OVERHEAD_BYTES + record.size_bytes());
    OVERHEAD_BYTES + records.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use procession_core::{Epoch, Error, ErrorKind, Partition, ProducerId, Record};

    use super::*;

    fn append(generation: u64, base: Option<u64>) -> Append {
        let stamp = base.map(|_| Stamp { producer: ProducerId::new(1), epoch: Epoch::FIRST, base });
        let records = vec![(Partition::new(0), Record::new("k", "v"))];
        Append { generation, durability: None, stamp, records }
    }

    fn starts(sequencer: &mut Sequencer) -> Vec<usize> {
        let Some(Step::Append(_, starts)) = sequencer.next() else { panic!("expected a run") };
        starts
    }

    fn refused(kind: ErrorKind) -> Outcome {
        Outcome::Refused(Record::new("k", "v"), Error::new(kind, "test"))
    }

    #[test]
    fn a_failure_refuses_the_rest_of_its_generation() {
        let mut sequencer = Sequencer::default();
        sequencer.push(1, append(0, None));
        assert_eq!(starts(&mut sequencer), [0]);
        sequencer.push(2, append(0, None));
        sequencer.push(3, append(1, None));
        assert!(sequencer.next().is_none(), "one run at a time");
        sequencer.finish(refused(ErrorKind::Full).into(), None);
        assert!(matches!(sequencer.next(), Some(Step::Refuse(2))));
        assert_eq!(starts(&mut sequencer), [0]);
    }

    #[test]
    fn consecutive_numbers_share_a_run_and_a_repeat_is_no_failure() {
        let mut sequencer = Sequencer::default();
        [5, 6, 9].into_iter().for_each(|base| sequencer.push(base, append(0, Some(base))));
        assert_eq!(starts(&mut sequencer), [0, 1]);
        let outcomes = [ErrorKind::Repeated; 2].map(refused).into_iter().collect();
        let responses = sequencer.finish(outcomes, Some(5));
        assert!(matches!(responses[..], [(5, _), (6, Response::Appended { base: Some(6), .. })]));
        assert_eq!(starts(&mut sequencer), [0]);
    }
}
