use super::reads::slowdown_for;
use super::*;

const MAX: Budget = Budget::new(4, 1 << 20);
const END: Offset = Offset::new(100);

fn at(cursors: &[u64]) -> Cursors {
    let cursor =
        |(group, next): (u64, &u64)| GroupCursor { group, next: Offset::new(*next), witness: None };
    Cursors::restore(
        &(0..).zip(cursors).map(cursor).collect::<Vec<_>>(),
        END,
        Ranges::default(),
        Ranges::default(),
    )
}

fn finish(cursors: &mut Cursors, index: u32, bytes: u64, now: Nanos) {
    cursors.finish(index, (cursors.head(index), bytes), now);
}

/// Group 0 has the even offsets, and group 1 the odd ones. Returns the offsets that were taken.
fn pass(cursors: &mut Cursors, offsets: std::ops::Range<u64>) -> Vec<u64> {
    cursors.set_max(MAX, 1);
    cursors.begin_pass(Offset::new(offsets.start), Offset::new(offsets.end));
    let offer = |at: &u64| {
        let (index, offset) = ((at % 2) as u32, Offset::new(*at));
        cursors.needs(index, Feed::Pass, offset) && cursors.offer(index, (offset, 1), 0)
    };
    let taken = offsets.clone().filter(offer).collect();
    cursors.end_pass(Offset::new(offsets.end));
    taken
}

#[test]
fn a_pass_serves_each_group_whose_cursor_it_crosses_until_that_is_full() {
    let mut cursors = at(&[10, 15]);
    assert_eq!(pass(&mut cursors, 10..20), [10, 12, 14, 15, 16, 17, 19]);
    assert_eq!([0, 1].map(|index| cursors.cursor(index).get()), [18, 20]);
    finish(&mut cursors, 0, 1, 0);
    // Taking offset 20 would skip offset 18.
    assert_eq!(pass(&mut cursors, 20..22), [21]);
    let heads: Vec<_> = cursors.snapshot().iter().map(|it| it.next.get()).collect();
    assert_eq!((heads, cursors.held()), (vec![12, 15], Budget::new(7, 7)));
}

#[test]
fn groups_that_are_far_apart_take_turns_to_be_read() {
    let mut cursors = at(&[10, 51]);
    let starts = std::iter::from_fn(|| {
        let Need::Read(from, _) = cursors.next_read(MAX, 3, 0) else { return None };
        pass(&mut cursors, from.get()..from.get() + 2);
        Some(from.get())
    });
    // The 2nd, 4th and 6th reads are for the lowest cursor, and the others for the group served longest ago.
    // Each group is full after four reads.
    assert_eq!(starts.take(9).collect::<Vec<_>>(), [10, 12, 51, 14, 53, 16, 55, 57]);
}

#[test]
fn of_many_groups_a_fast_one_waits_for_a_slower_one_until_that_has_room_or_is_stuck() {
    let max = Budget::new(8, 1 << 20);
    let mut cursors = Cursors::default();
    // Group 0 is short, and the others are full. Each has taken 100 ns for its first record.
    for (index, records) in [(0, 2), (1, 8), (2, 8), (3, 8)] {
        let group = NewGroup {
            hash: 0,
            chain: 0,
            unfinished: (0..records).map(Offset::new).collect(),
            bytes: 0,
            cursor: Offset::new(50),
            finished_before: Arc::default(),
        };
        cursors.add(group, 0);
        finish(&mut cursors, index, 0, 100);
    }
    // The claim's reader finds a record of each at offset 50, when none has room.
    cursors.advance(END);
    for index in 0..4 {
        assert!(cursors.needs(index, Feed::Main, Offset::new(50)));
        assert!(!cursors.offer(index, (Offset::new(50), 0), 100));
    }
    finish(&mut cursors, 0, 0, 180);
    assert_eq!(cursors.next_read(max, 1, 100), Need::Waiting);
    let read = Need::Read(Offset::new(50), Budget::new(2, 1 << 18));
    assert_eq!(cursors.next_read(max, 1, 400), read);
    (1..4).for_each(|index| finish(&mut cursors, index, 0, 150));
    assert_eq!(cursors.next_read(max, 1, 150), read);
}

#[test]
fn groups_slow_down_much_only_if_they_run_at_many_speeds() {
    assert_eq!(slowdown_for(vec![10, 11, 12, 40, 1 << 40]), 15);
    assert_eq!(slowdown_for((1..=100).collect()), 50);
}

#[test]
fn a_group_has_caught_up_only_when_it_is_read_and_finished() {
    let mut cursors = at(&[98, 101]);
    assert_eq!(cursors.caught_up(0), None);
    pass(&mut cursors, 98..100);
    assert_eq!(cursors.caught_up(0), None);
    finish(&mut cursors, 0, 1, 0);
    assert_eq!([0, 1].map(|index| cursors.caught_up(index)), [Some(Offset::new(99)), None]);
}

#[test]
fn very_many_groups_are_read_in_the_order_in_which_they_ran_low() {
    let mut cursors = at(&[10, 11, 30, 40, 50]);
    let starts = [(); 4].map(|()| {
        let Need::Read(from, _) = cursors.next_read(MAX, 1, 0) else { return None };
        cursors.begin_pass(from, Offset::new(from.get() + 5));
        cursors.end_pass(Offset::new(from.get() + 5));
        Some(from.get())
    });
    assert_eq!(starts, [10, 30, 40, 50].map(Some));
    assert_eq!([0, 1].map(|index| cursors.cursor(index).get()), [15, 15]);
}
