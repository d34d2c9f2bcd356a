use std::time::Instant;

use super::*;
use crate::consumer::state::barriers::View;
use crate::consumer::state::fixtures::{PARTITION, chunk, stored};
use crate::known_hash::KnownHash;
use crate::resize::Predecessor;
use crate::router::{Router, SipRouter};
use crate::types::{Partition, Record, Stored};

const HASH: KnownHash = KnownHash::Murmur2;

fn count(partitions: u32) -> NonZeroU32 {
    NonZeroU32::new(partitions).unwrap()
}

/// The keys out of so many that `place` puts into `partition`.
fn placed(partition: u32, keys: u32, place: impl Fn(u32, &[u8]) -> u32) -> Chunk {
    let all = (0..keys).map(|number| (number, format!("case-{number}")));
    let own = all.filter(|(number, key)| place(*number, key.as_bytes()) == partition);
    Chunk { partition: Partition::new(partition), ..chunk(0, own.map(|(_, key)| key)) }
}

fn by(hash: KnownHash, partitions: u32) -> impl Fn(u32, &[u8]) -> u32 {
    move |_, key| hash.route(key, count(partitions))
}

fn owner() -> Growths {
    let mut growths = Growths::default();
    growths.own(PARTITION, GrowthMark::steady(count(4), None), (Progress::default(), None), true);
    growths
}

#[test]
fn a_hash_needs_many_distinct_keys_and_is_contradicted_by_one_that_it_has_not_placed() {
    let mut growths = owner();
    let mut one_key = placed(0, 400, by(HASH, 4));
    one_key.records = vec![one_key.records[0].clone(); 100];
    assert!(growths.check(PARTITION, &one_key));
    growths.set_cuts(PARTITION.log, &[Offset::new(9); 4]);
    assert_eq!(growths.mark(PARTITION), Some(GrowthMark::steady(count(4), None)));

    assert!(growths.check(PARTITION, &placed(0, 400, by(HASH, 4))));
    growths.set_cuts(PARTITION.log, &[Offset::new(9); 4]);
    let proven = GrowthMark { cut: Offset::new(9), ..GrowthMark::steady(count(4), Some(HASH)) };
    let foreign = placed(0, 400, by(KnownHash::Fnv1a, 4));
    assert!(!growths.check(PARTITION, &foreign));
    assert_eq!(growths.mark(PARTITION), Some(proven));

    assert!(!growths.count_is_unchanged(PARTITION, Timestamp::default()));
    assert!(growths.check(PARTITION, &foreign));
    assert_eq!(growths.mark(PARTITION), Some(GrowthMark::steady(count(4), None)));
}

#[test]
fn a_second_growth_restarts_the_wait_for_producers_and_keeps_the_cut() {
    let (mut growths, log) = (owner(), PARTITION.log);
    growths.check(PARTITION, &placed(0, 400, by(HASH, 4)));
    growths.set_cuts(log, &[Offset::new(9); 4]);
    assert!(growths.counted(log, count(6), Timestamp::from_millis(0)));
    let first = growths.change(log).unwrap();
    assert!(!growths.counted(log, count(6), Timestamp::from_millis(1_000)));
    assert!(growths.counted(log, count(9), Timestamp::from_millis(2_000)));
    growths.set_cuts(log, &[Offset::new(50); 4]);
    let second = growths.change(log).unwrap();
    assert_eq!(
        (second.from.get(), second.to.get(), second.settles_at.as_millis()),
        (4, 9, 902_000)
    );
    assert_eq!(growths.mark(PARTITION).unwrap().cut.get(), 9);
    assert!(!growths.end(log, first.generation, &[Offset::new(70); 6]));
    assert!(growths.end(log, second.generation, &[Offset::new(80); 9]));
    let ended = GrowthMark { settled: Some(Offset::new(80)), ..GrowthMark::steady(count(9), None) };
    assert_eq!((growths.mark(PARTITION), growths.change(log)), (Some(ended), None));
}

#[test]
fn a_sample_finds_an_earlier_count_only_in_a_log_that_grew() {
    let found = |present: u32, place: &dyn Fn(u32, &[u8]) -> u32| {
        let mut sample = Sample::default();
        for chunk in (0..present.min(4)).map(|partition| placed(partition, 200, place)) {
            sample.add(chunk.partition, &chunk.records);
        }
        sample.earlier_count(count(present)).map(|(count, hash)| (count.get(), hash))
    };
    for hash in KnownHash::ALL {
        for (from, to) in [(2, 3), (2, 4), (4, 6), (4, 8), (6, 9), (12, 16)] {
            assert_eq!(found(to, &by(hash, from)), Some((from, hash)), "{hash:?} {from} {to}");
            let both =
                |number: u32, key: &[u8]| hash.route(key, count([from, to][number as usize % 2]));
            assert!(
                from == 12 || found(to, &both) == Some((from, hash)),
                "{hash:?} {from} and {to}"
            );
            assert_eq!(found(to, &by(hash, to)), None, "{hash:?} {to}");
        }
        let from_one = |number, key: &[u8]| if number < 50 { 0 } else { hash.route(key, count(4)) };
        assert_eq!(found(4, &from_one), Some((1, hash)));
    }
    for present in [2, 3, 6, 12] {
        assert_eq!(found(present, &|_, key| SipRouter::new(7).route(key, count(present))), None);
        assert_eq!(found(present, &|number, _| number % present), None);
        let mixed = |number: u32, key: &[u8]| {
            KnownHash::ALL[number as usize % 2].route(key, count(present))
        };
        assert_eq!(found(present, &mixed), None);
    }
}

#[test]
fn a_seek_reopens_a_change_only_if_a_partition_moved_to_before_its_end() {
    let steady = GrowthMark::steady(count(6), Some(HASH));
    let sought = GrowthMark { settled: Some(Offset::new(50)), ..steady }.after_seek();
    let after = |mark, offsets: [u64; 2]| {
        inherit(&offsets.map(|next| Sibling { mark, next: Offset::new(next) }))
    };
    assert_eq!(after(sought, [50, 90]), Some(steady));
    assert!(after(sought, [49, 90]).unwrap().is_changing());
    assert_eq!(
        after(steady.after_seek(), [0, 0]),
        None,
        "it may have grown before the subscription began"
    );
}

/// A survey of two partitions with these records, each a key and a timestamp.
struct Site {
    survey: Survey,
    log: [Vec<Stored>; 2],
    now: Instant,
}

impl Site {
    fn new(records_max: usize, log: [Vec<(&str, i64)>; 2]) -> Self {
        let log = log.map(|records| {
            let dated = |(offset, (key, time)): (u64, (&str, i64))| Stored {
                log_time: Timestamp::from_millis(time),
                ..stored(offset, Record::new(key.to_owned(), ""))
            };
            (0..).zip(records).map(dated).collect()
        });
        let basis = Basis { from: count(1), to: count(2), hash: None, is_by_record_key: true };
        let starts = [(); 2].map(|()| SurveyStart { next: Offset::ZERO, mark: None });
        let now = Instant::now();
        Self { survey: Survey::new(basis, &starts, records_max, now), log, now }
    }

    fn round(&mut self, finished: [u64; 2], is_uncommitted: bool) {
        let view = |next| View::new(&Progress::at(Offset::new(next)), None, Vec::new());
        self.survey.set_views(finished.map(view).into(), self.now);
        self.survey
            .set_ends(&self.log.each_ref().map(|records| Offset::new(records.len() as u64)), false);
        for (partition, span) in &self.survey.unread() {
            let records = &self.log[partition.get() as usize]
                [span.start.get() as usize..span.end.get() as usize];
            self.survey.add(
                (*partition, span.end),
                records.iter().map(|it| (surveyed(it), 0)),
                is_uncommitted,
            );
        }
        self.survey.finish_round();
    }

    /// The offsets that wait and for what, and the first that is not answered.
    fn waits(&self, partition: u32, given_up: GivenUp) -> (Vec<(u64, Predecessor)>, Option<u64>) {
        let records = self.log[partition as usize].iter().map(surveyed);
        let answer = self.survey.look_up(Partition::new(partition), records, given_up).unwrap();
        let waits = answer.waits.iter().map(|(_, wait)| (wait.from.get(), wait.until));
        (waits.collect(), answer.unanswered.map(Offset::get))
    }
}

fn surveyed(stored: &Stored) -> Surveyed<'_> {
    Surveyed { stored, group: stored.key().unwrap().clone() }
}

const NONE: GivenUp = GivenUp { doubtful: false, unread: false };

fn record(offset: u64) -> Predecessor {
    Predecessor::Record(Offset::new(offset))
}

#[test]
fn a_record_waits_for_its_last_earlier_one_once_a_later_round_has_finished() {
    let mut site =
        Site::new(100, [vec![("a", 1), ("b", 9), ("a", 2), ("a", 4)], vec![("a", 3), ("c", 5)]]);
    site.round([0, 0], false);
    assert_eq!(site.waits(1, NONE), (vec![], Some(0)));
    site.round([0, 0], false);
    assert_eq!(site.waits(1, NONE), (vec![(0, record(2))], None));
    assert_eq!(site.waits(0, NONE), (vec![(3, record(0))], None));
    site.round([3, 0], false);
    assert_eq!(site.waits(1, NONE), (vec![], None));
}

#[test]
fn a_record_that_may_be_aborted_stands_for_all_before_it() {
    let mut site = Site::new(100, [vec![("a", 1), ("a", 2)], vec![("a", 3)]]);
    (0..2).for_each(|_| site.round([0, 0], true));
    assert_eq!(site.waits(1, NONE).0, [(0, Predecessor::Below(Offset::new(2)))]);
}

#[test]
fn a_long_backlog_holds_later_records_back_unless_it_is_one_stuck_key() {
    let keys: Vec<_> = (0..100).map(|number| format!("k{number}")).collect();
    let new = || vec![("early", 3), ("k99", 200)];
    let mut site = Site::new(20, [keys.iter().map(String::as_str).zip(0..).collect(), new()]);
    (0..30).for_each(|_| site.round([0, 0], false));
    assert_eq!(site.waits(1, NONE), (vec![], Some(1)));
    site.round([95, 0], false);
    assert_eq!(site.waits(1, NONE), (vec![(1, record(99))], None));

    let mut site = Site::new(20, [(0..100).map(|time| ("k99", time)).collect(), new()]);
    (0..30).for_each(|_| site.round([0, 0], false));
    assert_eq!(site.waits(1, NONE), (vec![(1, record(99))], None));
}

#[test]
fn only_a_cycle_of_first_records_is_given_up_and_only_its_doubtful_waits() {
    let later = |site: &Site| site.now + Duration::from_secs(10);
    let first = Partition::new(0);
    let mut site = Site::new(100, [vec![("a", 1), ("b", 4)], vec![("b", 2), ("a", 3)]]);
    (0..2).for_each(|_| site.round([0, 0], false));
    assert_eq!(site.survey.deadlock(first, NONE, later(&site)), None);

    let mut site =
        Site::new(100, [vec![("a", 9), ("b", 1), ("c", 20)], vec![("b", 9), ("a", 1), ("c", 21)]]);
    (0..2).for_each(|_| site.round([0, 0], false));
    assert_eq!(site.survey.deadlock(first, NONE, site.now), None);
    let given_up = site.survey.deadlock(first, NONE, later(&site)).unwrap();
    assert_eq!(given_up, GivenUp { doubtful: true, unread: false });
    assert_eq!(site.waits(1, NONE).0, [(0, record(1)), (2, record(2))]);
    assert_eq!(site.waits(1, given_up).0, [(2, record(2))]);
}
