//! What a recorder promises: lines that say what happened, in an order that is true.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use fastrand::Rng;
use procession_ordercheck::{
    Applied, Checker, Committed, Event, Options, Owner, Parting, Place, Recorder, Sent, Verdict,
    parse,
};

fn owner(member: &str, epoch: i64) -> Owner {
    Owner { member: member.to_owned(), epoch }
}

fn stored(offset: i64, seq: i64) -> Event {
    Event::Stored { partition: 0, offset, group: b"a".to_vec(), seq: Some(seq) }
}

/// What stands in a history, without the tickets.
fn events(history: &str) -> Vec<Event> {
    history.lines().map(|line| parse(1, line).unwrap().1).collect()
}

fn text(rng: &mut Rng) -> String {
    let pieces =
        ["a", "\"", "\\", "\n", "\u{0}", "\u{1f}", "ä", "\u{1f600}", "</script>", "main", " "];
    (0..rng.usize(..4)).map(|_| pieces[rng.usize(..pieces.len())]).collect()
}

fn int(rng: &mut Rng) -> i64 {
    [0, 1, -1, 42, i64::MIN, i64::MAX, rng.i64(..)][rng.usize(..7)]
}

fn group(rng: &mut Rng) -> Vec<u8> {
    if rng.bool() {
        text(rng).into_bytes()
    } else {
        (0..rng.usize(..4)).map(|_| rng.u8(..)).collect()
    }
}

fn place(rng: &mut Rng) -> Place {
    Place { sub: text(rng), partition: int(rng), offset: int(rng), group: group(rng) }
}

fn done(rng: &mut Rng, next: i64) -> Vec<(i64, i64)> {
    let mut at = next.min(i64::MAX - 100);
    let ranges = if at == next { rng.usize(..4) } else { 0 };
    let mut range = || {
        let from = at + rng.i64(1..5);
        at = from + rng.i64(1..5);
        (from, at)
    };
    (0..ranges).map(|_| range()).collect()
}

fn any_event(rng: &mut Rng) -> Event {
    let by = Owner { member: text(rng), epoch: int(rng) };
    let seq = rng.bool().then(|| int(rng));
    let (sub, partition, offset, group) = (text(rng), int(rng), int(rng), group(rng));
    match rng.u8(..17) {
        0 => {
            let result = [Sent::Ok, Sent::Fail, Sent::Unknown][rng.usize(..3)];
            Event::Send { group, seq: offset, result }
        }
        1 => Event::Stored { partition, offset, group, seq },
        2 => Event::Own { sub, partition, owner: by },
        3 => Event::Drop { sub, partition, owner: by, drained: rng.bool() },
        4 => Event::Begin { place: place(rng), attempt: int(rng), owner: by },
        5 => {
            let words = ["transient", "permanent", "panic", "timeout", "cancelled", "released"];
            let verdicts = words.map(Verdict::NotOk);
            let verdict = if rng.bool() { Verdict::Ok } else { verdicts[rng.usize(..6)] };
            Event::End { place: place(rng), attempt: int(rng), owner: by, verdict }
        }
        6 => {
            let result = [Applied::Applied, Applied::Duplicate, Applied::Fenced][rng.usize(..3)];
            Event::Effect { place: place(rng), seq, owner: by, result }
        }
        7 => {
            let kinds = [Parting::Skip, Parting::Dead, Parting::ParkRecord, Parting::ParkGroup];
            Event::Part { place: place(rng), parting: kinds[rng.usize(..4)], why: text(rng) }
        }
        8 => Event::Redrive { place: place(rng) },
        9 => {
            let result = [Committed::Ok, Committed::Refused, Committed::Unknown][rng.usize(..3)];
            let done = done(rng, offset);
            Event::Commit { sub, partition, next: offset, done, owner: by, result }
        }
        10 => Event::Reset { sub, partition, offset },
        11 => Event::Route { group, partition, epoch: offset },
        12 => Event::Barrier { group, epoch: offset },
        13 => Event::Crash { member: sub },
        14 => [Event::Pause { member: sub.clone() }, Event::Resume { member: sub }][rng.usize(..2)]
            .clone(),
        15 => Event::Trim { partition, offset },
        _ => Event::Finish,
    }
}

#[test]
fn every_event_comes_back_as_it_was_written() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = Rng::with_seed(seed);
    let recorder = Recorder::in_memory();
    let written: Vec<Event> = (0..20_000).map(|_| any_event(&mut rng)).collect();
    for (at, event) in written.iter().enumerate() {
        assert_eq!(recorder.write(event), at as i64 + 1);
    }
    let lines = recorder.lines();
    assert_eq!(lines.lines().count(), written.len(), "a text broke a line");
    for (at, (line, event)) in lines.lines().zip(&written).enumerate() {
        assert_eq!(parse(1, line).as_ref(), Ok(&(at as i64 + 1, event.clone())), "{line}");
    }
}

#[test]
fn the_lines_of_many_threads_stand_in_the_order_of_their_tickets() {
    let recorder = Recorder::in_memory();
    thread::scope(|scope| {
        for thread in 0..4 {
            let recorder = recorder.clone();
            scope.spawn(move || {
                let mut last = 0;
                for offset in 0..500 {
                    let group = format!("{thread}").into_bytes();
                    let event = Event::Stored { partition: thread, offset, group, seq: None };
                    let ticket = recorder.write(&event);
                    assert!(ticket > last, "a thread saw its own calls in another order");
                    last = ticket;
                }
            });
        }
    });
    // The checker refuses a ticket that is not above the one before.
    let mut checker = Checker::new(Options::default());
    recorder.lines().lines().for_each(|line| checker.line(line).unwrap());
    assert_eq!(checker.finish().counts.events, 2000);
    assert_eq!(recorder.ticket(), 2000);
}

#[test]
fn nothing_is_written_of_a_life_after_its_crash() {
    let recorder = Recorder::in_memory();
    let member = recorder.member("m1");
    let place = Place { sub: "main".into(), partition: 0, offset: 0, group: b"a".to_vec() };
    let begin = Event::Begin { place: place.clone(), attempt: 1, owner: owner("m1", 1) };
    assert_eq!(member.write(&begin), Some(1));
    let clone = member.clone();
    clone.crash();
    assert_eq!(member.write(&begin), None);
    member.own("main", 0, 2, recorder.ticket());
    member.commit(("main", 0, 1), (1, vec![]), Committed::Ok, recorder.ticket());
    member.effect(place, None, 1, Applied::Applied);
    member.crash();
    let next_life = recorder.member("m1");
    next_life.pause();
    let expected =
        [begin, Event::Crash { member: "m1".into() }, Event::Pause { member: "m1".into() }];
    assert_eq!(events(&recorder.lines()), expected);
}

/// Takes so many bytes, then fails.
struct Full(usize, Arc<AtomicUsize>);

impl Write for Full {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.fetch_add(1, Ordering::Relaxed);
        let room = self.0.min(bytes.len());
        self.0 -= room;
        if room == 0 { Err(io::Error::other("no room")) } else { Ok(room) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_first_error_is_kept_and_nothing_is_written_after_it() {
    let calls = Arc::new(AtomicUsize::new(0));
    let recorder = Recorder::to(Full(50, Arc::clone(&calls))).unbuffered();
    for offset in 0..10 {
        assert_eq!(recorder.write(&stored(offset, offset)), offset + 1, "the run goes on");
    }
    let after_the_error = calls.load(Ordering::Relaxed);
    for _ in 0..2 {
        let error = recorder.flush().unwrap_err();
        assert_eq!(error.to_string(), "record a history: no room");
    }
    recorder.finish();
    assert_eq!(calls.load(Ordering::Relaxed), after_the_error);
    assert!(after_the_error <= 3, "{after_the_error} calls");
}

#[test]
fn unbuffered_means_that_each_line_is_one_write() {
    #[derive(Clone, Default)]
    struct Writes(Arc<Mutex<Vec<Vec<u8>>>>);
    impl Write for Writes {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().push(bytes.to_vec());
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let held_back = Writes::default();
    let recorder = Recorder::to(held_back.clone());
    recorder.write(&stored(0, 0));
    assert!(held_back.0.lock().unwrap().is_empty());
    let recorder = recorder.unbuffered();
    for offset in 1..4 {
        recorder.write(&stored(offset, offset));
        let writes = held_back.0.lock().unwrap();
        assert_eq!(writes.len(), offset as usize);
        assert_eq!(writes.last().unwrap().iter().filter(|byte| **byte == b'\n').count(), {
            if offset == 1 { 2 } else { 1 }
        });
    }
}

#[test]
fn dropping_the_last_clone_writes_what_was_held_back() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history");
    let recorder = Recorder::create(&path).unwrap();
    let member = recorder.member("m1");
    recorder.write(&stored(0, 0));
    drop(recorder);
    assert_eq!(std::fs::read(&path).unwrap(), b"");
    drop(member);
    assert_eq!(events(&std::fs::read_to_string(&path).unwrap()), [stored(0, 0)]);
}

#[test]
fn a_history_goes_on_wherever_its_last_line_was_torn() {
    let whole = "{\"t\":3,\"e\":\"stored\",\"p\":0,\"o\":0,\"g\":\"a\",\"seq\":4}\n";
    let torn = "{\"t\":9,\"e\":\"stored\",\"p\":0,\"o\":1,\"g\":\"ä\",\"seq\":5}\n";
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history");
    for cut in 0..=torn.len() {
        let mut bytes = [whole.as_bytes(), &torn.as_bytes()[..cut]].concat();
        std::fs::write(&path, &bytes).unwrap();
        let recorder = Recorder::append_to(&path).unwrap();
        recorder.stored(0, 0, b"a".to_vec(), Some(4));
        let ticket = recorder.write(&Event::Finish);
        recorder.flush().unwrap();
        // Without its newline the line says all there is to say.
        let kept = cut + 1 >= torn.len();
        bytes =
            [whole, if kept { torn } else { "" }, "{\"t\":", &ticket.to_string()].concat().into();
        assert_eq!(ticket, if kept { 10 } else { 4 }, "cut after {cut}");
        let written = std::fs::read(&path).unwrap();
        assert_eq!(written[..bytes.len()], bytes, "cut after {cut}");
        assert_eq!(written.iter().filter(|byte| **byte == b'\n').count(), 2 + usize::from(kept));
    }
    std::fs::write(&path, format!("{whole}{{\n{torn}")).unwrap();
    let error = Recorder::append_to(&path).unwrap_err();
    assert!(error.to_string().contains("line 2"), "{error}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{whole}{{\n{torn}"));
}

#[test]
fn numbers_of_a_new_process_are_above_all_that_may_be_stored_yet() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history");
    let next = |recorder: &Recorder, group: &[u8]| {
        let mut got = None;
        recorder.number(group.to_vec(), |number| got = Some(number));
        got.unwrap()
    };
    let recorder = Recorder::append_to(&path).unwrap();
    assert_eq!([next(&recorder, b"a"), next(&recorder, b"a"), next(&recorder, b"b")], [0, 1, 0]);
    recorder.write(&stored(7, 1));
    drop(recorder);
    // Number 0 of group b is in no line, and its record may be stored yet.
    let recorder = Recorder::append_to(&path).unwrap();
    let (a, b) = (next(&recorder, b"a"), next(&recorder, b"b"));
    assert!(a > 1 && b > 0 && next(&recorder, b"b") == b + 1, "{a} {b}");
    recorder.write(&Event::Send { group: b"c".to_vec(), seq: a as i64, result: Sent::Unknown });
    drop(recorder);
    assert!(next(&Recorder::append_to(&path).unwrap(), b"c") > a);
}

#[test]
fn records_of_one_group_are_numbered_and_appended_one_by_one() {
    let recorder = Recorder::in_memory();
    let (inside, appended) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..200 {
                    recorder.number(b"a".to_vec(), |number| {
                        assert!(!inside.swap(true, Ordering::SeqCst), "two of one group inside");
                        appended.lock().unwrap().push(number);
                        thread::yield_now();
                        inside.store(false, Ordering::SeqCst);
                    });
                }
            });
        }
    });
    assert_eq!(appended.into_inner().unwrap(), (0..800).collect::<Vec<_>>());
}

#[test]
fn a_record_is_stored_once_however_many_say_so() {
    let recorder = Recorder::in_memory();
    for offset in [3, 1, 3, 2, 1] {
        recorder.stored(0, offset, b"a".to_vec(), None);
    }
    recorder.stored(1, 3, b"a".to_vec(), None);
    let at: Vec<_> = events(&recorder.lines())
        .into_iter()
        .map(|event| match event {
            Event::Stored { partition, offset, .. } => (partition, offset),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(at, [(0, 3), (0, 1), (0, 2), (1, 3)]);
}

/// What two members write of one partition: `x` asked first, and is told last.
fn race(asked_late: bool) -> (Vec<Event>, usize) {
    let recorder = Recorder::in_memory();
    let (x, y) = (recorder.member("x"), recorder.member("y"));
    let mark = recorder.ticket();
    y.own("main", 0, 2, recorder.ticket());
    let mark = if asked_late { recorder.ticket() } else { mark };
    x.own("main", 0, 1, mark);
    x.commit(("main", 0, 1), (5, vec![(6, 7)]), Committed::Ok, mark);
    // Another subscription and another partition are no rivals.
    x.own("other", 0, 1, mark);
    x.own("main", 1, 1, mark);
    let mut checker = Checker::new(Options::default());
    recorder.lines().lines().for_each(|line| checker.line(line).unwrap());
    (events(&recorder.lines()), checker.finish().count(7))
}

#[test]
fn an_answer_that_may_have_come_first_is_no_anomaly() {
    let (events, anomalies) = race(false);
    assert_eq!(anomalies, 0);
    let commit = |event: &Event| matches!(event, Event::Commit { result: Committed::Unknown, .. });
    assert_eq!(events.len(), 4, "{events:?}");
    assert!(commit(&events[1]), "{events:?}");
}

#[test]
fn an_answer_to_a_question_that_came_too_late_is_one() {
    let (events, anomalies) = race(true);
    assert_eq!(anomalies, 2, "the claim and the commit: {events:?}");
    assert_eq!(events.len(), 5, "{events:?}");
}

#[test]
fn epochs_of_the_process_before_are_known() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history");
    let recorder = Recorder::append_to(&path).unwrap();
    recorder.member("y").own("main", 0, 2, 0);
    drop(recorder);
    let recorder = Recorder::append_to(&path).unwrap();
    recorder.member("x").own("main", 0, 1, 0);
    assert_eq!(recorder.ticket(), 1, "it was asked before the newer one was told of");
    recorder.member("x").own("main", 0, 1, recorder.ticket());
    assert_eq!(recorder.ticket(), 2);
}

/// Goal: histories of several processes can be merged by ticket, and whoever merges them can tell
/// which claim came first. Method: two recorders, one clock that the test turns.
#[test]
fn recorders_with_one_clock_have_one_order_and_say_since_when_they_asked() {
    static CLOCK: AtomicUsize = AtomicUsize::new(100);
    let now = || CLOCK.load(Ordering::SeqCst) as i64;
    let [one, other] = [(); 2].map(|()| Recorder::in_memory().by_clock(now));
    assert_eq!([one.write(&stored(0, 0)), one.write(&stored(1, 1))], [100, 101], "it stands still");
    let asked = other.ticket();
    CLOCK.store(200, Ordering::SeqCst);
    one.member("m1").own("main", 0, 1, asked);
    CLOCK.store(300, Ordering::SeqCst);
    other.member("m2").commit(("main", 0, 1), (1, vec![]), Committed::Ok, asked);
    assert!(one.lines().ends_with("\"m\":\"m1\",\"ep\":1,\"asked\":100}\n"), "{}", one.lines());
    assert!(other.lines().starts_with("{\"t\":300,\"e\":\"commit\""), "{}", other.lines());
    assert_eq!(other.ticket(), 300, "of whatever happened last, wherever");
    events(&(one.lines() + &other.lines()));
}
