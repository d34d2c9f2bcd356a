//! Divides a page of records into appends, so that no record counts as stored before its predecessor. No I/O.
//!
//! Outputs, the outbox and the spool all send through it. A *lane* is a sequence of records that must keep their
//! order, such as those of one key.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

use crate::log::Outcome;
use crate::types::Record;
use crate::{Blame, Error};

/// The size of a page. A larger append could fill the log's queue, which would refuse records from its middle.
const RECORDS_MAX: usize = 4096;
const BYTES_MAX: usize = 4 << 20;

/// Hands out the records of a page by index, in batches. Each batch must be [settled](Self::settle) before the next.
/// A lane ends at a record that has failed, or that was left out of its batch.
#[derive(Debug)]
pub struct Page {
    rows: Vec<Row>,
    /// The next record of each lane that has no suspect.
    ready: Vec<usize>,
    /// Records that were refused together with others, in the batches that send them again. The last is next.
    suspects: Vec<Vec<usize>>,
    /// The most records of one lane in the next batch. It starts again at one after a batch with suspects, because the
    /// log would refuse a long run for the same record.
    run_max: usize,
    is_gapless: bool,
}

#[derive(Debug)]
struct Row {
    successor: Option<usize>,
    place: Place,
    /// Even a log without gaps may store the records behind one that is too large.
    fits: bool,
}

/// Where a record is among those of its lane in the batch in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// Also if it is not in flight.
    First,
    Behind,
    BehindFailure,
}

/// Whether a record is stored, or else what that is due to.
pub type Appended = Result<(), (Blame, Error)>;

impl Outcome {
    crate::internal! {
        /// What [`Page::settle`] needs to know.
        pub fn blame(self, was_sent_alone: bool) -> Appended {
            match self {
                Self::Stored(_) => Ok(()),
                Self::Refused(_, error) => Err((error.blame(was_sent_alone), error)),
                Self::Unknown(error) => Err((Blame::Other, error)),
            }
        }
    }
}

impl Page {
    /// How many of the first records fill a page.
    pub fn len_of<'a>(records: impl Iterator<Item = &'a Record>) -> usize {
        let mut bytes = 0;
        let has_room = |record: &&Record| {
            let before = bytes;
            bytes += record.size_bytes();
            before < BYTES_MAX
        };
        records.take(RECORDS_MAX).take_while(has_room).count()
    }

    /// Takes each record with its lane. Unless the log `is_gapless`, a batch has one record of each lane.
    pub fn new<'a, L: Eq + Hash>(
        records: impl Iterator<Item = (L, &'a Record)>,
        is_gapless: bool,
        record_bytes_max: usize,
    ) -> Self {
        let mut rows = Vec::<Row>::with_capacity(records.size_hint().0);
        let (mut last, mut ready) = (HashMap::with_capacity(rows.capacity()), Vec::new());
        for (index, (lane, record)) in records.enumerate() {
            match last.insert(lane, index) {
                Some(previous) => rows[previous].successor = Some(index),
                None => ready.push(index),
            }
            let fits = record.size_bytes() <= record_bytes_max;
            rows.push(Row { successor: None, place: Place::First, fits });
        }
        Self { rows, ready, suspects: Vec::new(), run_max: usize::MAX, is_gapless }
    }

    /// Continues with the [suspects](Self::into_suspects) of an earlier page. `batch_of` gets the first record of each
    /// lane, and returns the same number for the suspects of one batch.
    pub fn restore_suspects(&mut self, mut batch_of: impl FnMut(usize) -> Option<u64>) {
        let mut batches = BTreeMap::<_, Vec<_>>::new();
        self.ready.retain(|&index| {
            batch_of(index).map(|batch| batches.entry(batch).or_default().push(index)).is_none()
        });
        self.suspects.extend(batches.into_values());
    }

    /// The next batch without suspects, in ascending order.
    pub fn next_batch(&mut self) -> Option<Vec<usize>> {
        let mut batch = Some(std::mem::take(&mut self.ready)).filter(|it| !it.is_empty())?;
        let followers_max = if self.is_gapless { self.run_max - 1 } else { 0 };
        for position in 0..batch.len() {
            let mut last = batch[position];
            for _ in 0..followers_max {
                let Row { successor: Some(next), fits: true, .. } = self.rows[last] else { break };
                (self.rows[next].place, last) = (Place::Behind, next);
                batch.push(next);
            }
        }
        self.run_max = self.run_max.saturating_mul(2);
        batch.sort_unstable();
        Some(batch)
    }

    /// The next batch of suspects. Each is half of one that was refused.
    pub fn next_suspects(&mut self) -> Option<Vec<usize>> {
        self.suspects.pop()
    }

    /// The batches of suspects that were not sent again.
    #[must_use]
    pub fn into_suspects(self) -> Vec<Vec<usize>> {
        self.suspects
    }

    /// Takes the results of a batch, and returns those that are final: the stored records, and the failure that ends a
    /// lane. None of them has [`Blame::Batch`].
    pub fn settle(
        &mut self,
        batch: &[usize],
        results: impl IntoIterator<Item = Appended>,
    ) -> Vec<(usize, Appended)> {
        let (mut settled, mut suspects) = (Vec::with_capacity(batch.len()), Vec::new());
        let mut has_refusal = false;
        for (&index, result) in batch.iter().zip(results) {
            if !self.counts(index, result.is_ok()) {
                continue;
            }
            has_refusal |= matches!(result, Err((Blame::Record | Blame::Batch, _)));
            match result {
                Err((Blame::Batch, _)) => suspects.push(index),
                result => settled.push((index, result)),
            }
        }
        if has_refusal {
            // The neighbours of a refused record may get any error, so they go again without it.
            let neighbours = settled.extract_if(.., |it| matches!(it.1, Err((Blame::Other, _))));
            self.ready.extend(neighbours.map(|(index, _)| index));
        }
        if !suspects.is_empty() {
            let second = suspects.split_off(suspects.len() / 2);
            self.suspects.extend([second, suspects].into_iter().filter(|half| !half.is_empty()));
            self.run_max = 1;
        }
        settled
    }

    /// Behind a failure in its lane, a record must be sent again whatever the log says.
    fn counts(&mut self, index: usize, is_stored: bool) -> bool {
        let row = &mut self.rows[index];
        let counts = std::mem::replace(&mut row.place, Place::First) != Place::BehindFailure;
        if let Some(next) = row.successor {
            match (self.rows[next].place, counts && is_stored) {
                (Place::First, true) => self.ready.push(next),
                (Place::Behind, false) => self.rows[next].place = Place::BehindFailure,
                _ => {}
            }
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    /// Each letter is a record of that lane. A capital is too large.
    fn page(lanes: &str, is_gapless: bool) -> Page {
        let (small, large) = (Record::new("k", ""), Record::new("k", "large"));
        let record = |lane: char| if lane.is_uppercase() { &large } else { &small };
        let records = lanes.chars().map(|lane| (lane.to_ascii_lowercase(), record(lane)));
        Page::new(records, is_gapless, small.size_bytes())
    }

    /// Returns the final results: stored or not.
    fn settle(
        page: &mut Page,
        batch: &[usize],
        blame: impl Fn(usize) -> Option<Blame>,
    ) -> Vec<(usize, bool)> {
        let failure = |blame| Err((blame, Error::new(ErrorKind::Corrupt, "append")));
        let results = batch.iter().map(|&index| blame(index).map_or(Ok(()), failure));
        page.settle(batch, results).into_iter().map(|(index, it)| (index, it.is_ok())).collect()
    }

    #[test]
    fn with_gaps_a_lane_continues_only_after_its_record_is_stored() {
        let mut page = page("abaab", false);
        assert_eq!(page.next_batch(), Some(vec![0, 1]));
        let settled = settle(&mut page, &[0, 1], |it| (it == 1).then_some(Blame::Other));
        assert_eq!(settled, [(0, true), (1, false)]);
        for index in [2, 3] {
            assert_eq!(page.next_batch(), Some(vec![index]));
            settle(&mut page, &[index], |_| None);
        }
        assert_eq!(page.next_batch(), None);
    }

    #[test]
    fn only_the_first_failure_of_a_lane_counts_and_a_large_record_ends_its_run() {
        let mut page = page("abaaBab", true);
        let batch = page.next_batch().unwrap();
        assert_eq!(batch, [0, 1, 2, 3, 4, 5]);
        let settled = settle(&mut page, &batch, |it| (it == 2).then_some(Blame::Record));
        assert_eq!(settled, [(0, true), (1, true), (2, false), (4, true)]);
        assert_eq!(page.next_batch(), Some(vec![6]));
    }

    #[test]
    fn the_neighbour_of_a_refused_record_goes_again() {
        let mut page = page("abb", true);
        let batch = page.next_batch().unwrap();
        let blame = |index| Some(if index == 0 { Blame::Record } else { Blame::Other });
        assert_eq!(settle(&mut page, &batch, blame), [(0, false)]);
        assert_eq!(page.next_batch(), Some(vec![1, 2]));
        assert_eq!(settle(&mut page, &[1, 2], blame), [(1, false)]);
        assert_eq!((page.next_batch(), page.next_suspects()), (None, None));
    }

    #[test]
    fn a_log_that_refuses_whole_batches_needs_few_of_them_to_show_the_bad_record() {
        let one_lane = "a".repeat(4000);
        let many_lanes = String::from_iter(('\u{4e00}'..).take(4000));
        for (lanes, stored, batches_max) in [(one_lane, 3000, 80), (many_lanes, 3999, 26)] {
            let (mut page, mut settled, mut batches) = (page(&lanes, true), Vec::new(), 0);
            while let Some(batch) = page.next_batch().or_else(|| page.next_suspects()) {
                let blame = if batch.len() == 1 { Blame::Record } else { Blame::Batch };
                let blame = batch.contains(&3000).then_some(blame);
                settled.extend(settle(&mut page, &batch, |_| blame));
                batches += 1;
            }
            settled.sort_unstable();
            assert!(settled.into_iter().eq((0..=stored).map(|index| (index, index != 3000))));
            assert!(batches <= batches_max, "{batches}");
        }
    }

    #[test]
    fn the_suspects_of_an_earlier_page_keep_their_batches() {
        let mut page = page("abcda", true);
        page.restore_suspects(|index| [Some(7), None, Some(3), Some(7)][index]);
        assert_eq!(page.next_batch(), Some(vec![1]));
        assert_eq!(page.next_suspects(), Some(vec![0, 3]));
        assert_eq!(page.into_suspects(), [[2]]);
    }

    #[test]
    fn a_page_ends_with_the_record_that_fills_it() {
        let len = |bytes| Page::len_of(std::iter::repeat(&Record::new("k", vec![0; bytes])));
        assert_eq!([1, 3 << 20, 5 << 20].map(len), [4096, 2, 1]);
    }
}
