//! Ordering by a key that is extracted from a header or the payload.

#![allow(clippy::future_not_send, reason = "the fixture is used on one thread")]

mod removed;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures::StreamExt;
use procession::consumer::{Order, OutOfRange, UNKEYED_GROUP};
use procession::dead_letter::LetterKind;
use procession::executor::{GroupState, Hold};
use procession::{
    AbsentKey, Budget, Class, ConsumerBuilder, Error, ErrorKind, Failure, FileLog, GroupKey,
    Handle, Letters, Log, Offset, Partition, Policy, Producer, Record, Summary, Turn, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};
use procession_testkit::CountAttempts;

use crate::common::{builder, ms, run_during};
use crate::support::Virtual;
use crate::support::hooked::{Call, Hooked};

const SMALL: Budget = Budget::new(400, 1 << 20);

/// The group is the part of the payload before the colon. Panics at a payload that starts with `!`.
fn prefix(record: &Record) -> Option<GroupKey> {
    let payload = record.payload()?;
    assert!(!payload.starts_with(b"!"), "bad payload");
    Some(payload.slice(..payload.iter().position(|byte| *byte == b':')?).into())
}

/// A log of one partition whose records have unique keys, and a handler that checks its turns.
struct Fixture {
    world: Virtual,
    log: MemoryLog,
    store: MemoryStore,
    letters: MemoryLog,
    /// The payload that fails permanently.
    bad: Cell<&'static str>,
    done: RefCell<Vec<String>>,
    running: RefCell<BTreeSet<Option<GroupKey>>>,
}

impl Fixture {
    fn new(payloads: &str) -> Self {
        let fixture = Self {
            world: Virtual::new(),
            log: MemoryLog::new(1),
            store: MemoryStore::new(),
            letters: MemoryLog::new(1),
            bad: Cell::new(""),
            done: RefCell::default(),
            running: RefCell::default(),
        };
        fixture.world.block_on(fixture.send(payloads));
        fixture
    }

    async fn send(&self, payloads: &str) {
        let producer = Producer::builder(self.log.clone()).build();
        for payload in payloads.split_whitespace() {
            producer.send(record(payload)).await.unwrap();
        }
    }

    fn plain(&self) -> ConsumerBuilder {
        builder(&self.world, &self.log, &self.store)
    }

    fn builder(&self) -> ConsumerBuilder {
        self.plain().ordering_key("prefix", prefix)
    }

    fn park(&self) -> Policy {
        Policy::park(self.letters.clone())
    }

    fn letters(&self) -> Letters {
        Letters::new(self.letters.clone())
    }

    /// Each group with dead letters, as "group count kind".
    fn waiting(&self) -> Vec<String> {
        let list = self.world.block_on(self.letters().list()).unwrap();
        let line = |it: procession::dead_letter::GroupLetters| {
            format!("{} {} {}", it.group.unwrap(), it.letters, it.kind)
        };
        list.into_iter().map(line).collect()
    }

    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        let group = turn.group().cloned();
        if !self.running.borrow_mut().insert(group.clone()) {
            self.done.borrow_mut().push("overlap".to_owned());
        }
        self.world.sleep(ms(50)).await;
        self.running.borrow_mut().remove(&group);
        for (index, stored) in turn.records().iter().enumerate() {
            let payload = std::str::from_utf8(stored.payload()).unwrap();
            if payload == self.bad.get() {
                return Err(Failure::permanent("no such case").after_first(index as u32));
            }
            let original = stored.original();
            let sent = original.key().unwrap().as_str().unwrap().strip_prefix("event-").unwrap();
            assert_eq!(original.headers(), record(sent).headers());
            self.done.borrow_mut().push(payload.to_owned());
        }
        Ok(())
    }

    fn run(&self, builder: ConsumerBuilder) -> Result<Summary, Error> {
        self.world.block_on(builder.until_end().run_local(|turn| self.handle(turn)))
    }

    fn during(&self, builder: ConsumerBuilder, script: impl AsyncFnOnce(&Handle)) -> Summary {
        run_during(&self.world, builder, |turn| self.handle(turn), script)
    }

    /// The finished payloads that contain `part`, in order.
    #[track_caller]
    fn done(&self, part: &str) -> String {
        let done = self.done.borrow();
        assert!(!done.iter().any(|it| it == "overlap"), "{done:?}");
        done.iter().filter(|it| it.contains(part)).cloned().collect::<Vec<_>>().join(" ")
    }
}

fn record(payload: &str) -> Record {
    Record::new(format!("event-{payload}"), payload.to_owned()).with_header("entity", &payload[..1])
}

#[test]
fn groups_follow_the_extracted_key_with_any_executor_and_batch_size() {
    let setups: [fn(ConsumerBuilder) -> ConsumerBuilder; 4] = [
        |it| it,
        |it| it.ordering_header("entity"),
        |it| it.batch(2, ms(0)),
        |it| it.executor(Slots::new(SlotsOptions::new())),
    ];
    for (setup, turns) in setups.into_iter().zip([6, 6, 4, 6]) {
        let it = Fixture::new("a:1 b:1 a:2 b:2 a:3 b:3");
        assert_eq!(it.run(setup(it.builder())).unwrap().turns_done, turns);
        assert_eq!([it.done("a"), it.done("b")], ["a:1 a:2 a:3", "b:1 b:2 b:3"]);
        assert_eq!(
            it.done("").find("b:1").map(|at| at < it.done("").find("a:3").unwrap()),
            Some(true)
        );
    }
}

#[test]
fn a_stream_yields_one_delivery_per_extracted_key_and_none_without_a_key() {
    let it = Fixture::new("a:1 a:2 none b:1");
    let builder = it.builder().absent_key(AbsentKey::Fail).on_exhausted(Policy::Skip);
    let mut stream = builder.until_end().stream().unwrap();
    it.world.block_on(async {
        let mut next = async || stream.next().await.map(Result::unwrap);
        let first = [next().await.unwrap(), next().await.unwrap()];
        let groups: BTreeSet<_> = first.iter().map(|it| it.group().unwrap().to_string()).collect();
        assert_eq!(groups, ["a", "b"].map(String::from).into());
        first.into_iter().for_each(|delivery| delivery.ack().unwrap());
        let last = next().await.unwrap();
        assert_eq!(last.record().original().key().unwrap(), "event-a:2");
        last.ack().unwrap();
        assert!(next().await.is_none());
    });
    assert_eq!(stream.handle().counts().records_skipped, 1);
}

#[test]
fn explain_release_and_pause_take_the_extracted_key() {
    let it = Fixture::new("a:1 b:1 c:1 a:2 b:2 c:2");
    it.bad.set("a:1");
    it.during(it.builder().on_exhausted(Policy::Block), async |handle| {
        handle.pause_group("b");
        it.world.sleep(ms(1000)).await;
        assert_eq!(it.done(""), "c:1 c:2");
        let explain = |group| handle.explain(group).map(|it| (it.state, it.records));
        assert_eq!(explain("a"), Some((GroupState::Held(Hold::Blocked), 2)));
        assert_eq!((explain("b"), explain("event-a:1")), (Some((GroupState::Paused, 2)), None));
        it.bad.set("");
        assert!(handle.retry_blocked("a"));
        handle.resume_group("b");
        it.world.sleep(ms(1000)).await;
    });
    assert_eq!([it.done("a"), it.done("b")], ["a:1 a:2", "b:1 b:2"]);
}

#[test]
fn a_parked_group_stays_parked_across_restarts_and_is_redriven_in_order() {
    let it = Fixture::new("a:1 b:1 a:2 a:3");
    it.bad.set("a:2");
    it.run(it.builder().on_exhausted(it.park())).unwrap();
    it.world.block_on(it.send("a:4 b:2"));
    it.run(it.builder().on_exhausted(it.park())).unwrap();
    assert_eq!(it.waiting(), ["a 3 parked"]);
    let (_, letter) = &it.world.block_on(it.letters().show("a")).unwrap()[0];
    assert_eq!(letter.ordering_key.as_deref(), Some("prefix"));
    assert_eq!(letter.stored.original().key().unwrap(), "event-a:2");

    it.bad.set("");
    it.world.block_on(it.letters().redrive("a")).unwrap();
    it.world.block_on(it.send("a:5"));
    assert_eq!(it.run(it.builder().on_exhausted(it.park())).unwrap().records_redriven, 3);
    assert_eq!([it.done("a"), it.done("b")], ["a:1 a:2 a:3 a:4 a:5", "b:1 b:2"]);
}

#[test]
fn letters_written_just_before_a_crash_are_matched_with_their_source_records() {
    let it = Fixture::new("a:1 a:2");
    it.bad.set("a:1");
    let builder = || it.builder().on_exhausted(it.park());
    let run = builder().commit_every(ms(60_000)).run_local(|turn| it.handle(turn));
    it.world.block_on(async {
        futures::future::select(Box::pin(run), Box::pin(it.world.sleep(ms(1000)))).await;
    });
    let summary = it.run(builder()).unwrap();
    assert_eq!((summary.turns_failed, summary.records_parked), (0, 0));
    assert_eq!(it.waiting(), ["a 2 parked"]);
}

#[test]
fn a_record_without_a_key_stops_the_consumer_by_default_and_is_not_skipped() {
    let it = Fixture::new("a:1 none a:2");
    let error = it.run(it.builder().on_exhausted(it.park())).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("no ordering key was found"), "{error}");
    assert!(it.waiting().is_empty() && it.done("a:2").is_empty());
    it.run(it.builder().absent_key(AbsentKey::Serial)).unwrap();
    assert_eq!([it.done("none"), it.done("a:2")], ["none", "a:2"]);
}

#[test]
fn a_record_that_fails_for_its_key_stops_the_consumer_without_a_policy_and_is_not_skipped() {
    for (payloads, cause) in [("none", "found no key"), ("!a:1", "panicked: bad payload")] {
        let it = Fixture::new(payloads);
        let error = it.run(it.builder().absent_key(AbsentKey::Fail)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Exhausted);
        let source = std::error::Error::source(&error).unwrap().to_string();
        assert!(source.contains("key extractor \"prefix\"") && source.contains(cause), "{source}");
        it.run(it.plain().ordering_header("entity")).unwrap();
        assert_eq!(it.done(""), payloads);
    }
}

#[test]
fn records_without_a_key_fail_one_by_one_under_every_policy_and_delay_no_other() {
    let policies: [fn(MemoryLog) -> Policy; 4] =
        [|_| Policy::Skip, Policy::dead_letter, Policy::cascade, Policy::park];
    for (number, policy) in policies.into_iter().enumerate() {
        let it = Fixture::new("a:1 none !a:9 a:2 other");
        let policy = policy(it.letters.clone());
        let builder = it.builder().absent_key(AbsentKey::Fail).batch(10, ms(0));
        let builder = builder.on_exhausted_of(Class::Corrupt, policy);
        let summary = it.run(builder).unwrap();
        assert_eq!((it.done("").as_str(), summary.turns_failed), ("a:1 a:2", 3));
        let letters = it.world.block_on(it.letters().show(UNKEYED_GROUP)).unwrap();
        assert_eq!(summary.records_skipped as usize + letters.len(), 3);
        assert_eq!(letters.is_empty(), number == 0);
        for ((_, letter), cause) in letters.iter().zip(["no key", "panicked", "no key"]) {
            assert_eq!((letter.kind, letter.class), (LetterKind::Dead, Some(Class::Corrupt)));
            assert!(letter.error.as_ref().unwrap().contains(cause), "{letter:?}");
        }
    }
}

#[test]
fn a_panic_blocks_neither_keyed_records_nor_accepted_keyless_ones() {
    let it = Fixture::new("!a:1 first a:2 second");
    let builder = it.builder().absent_key(AbsentKey::Serial).on_exhausted(Policy::Block);
    it.during(builder, async |handle| {
        it.world.sleep(ms(1000)).await;
        assert_eq!([it.done("s"), it.done("a")], ["first second", "a:2"]);
        assert_eq!(handle.explain(UNKEYED_GROUP).unwrap().state, GroupState::Held(Hold::Blocked));
        assert!(handle.retry_blocked(UNKEYED_GROUP));
        it.world.sleep(ms(1000)).await;
        assert_eq!(handle.counts().turns_failed, 2);
    });
}

#[test]
fn a_batch_of_several_keys_ends_before_a_record_without_one() {
    // The crash guard runs the first record of a claim alone.
    let it = Fixture::new("a:0 a:1 b:1 none a:2");
    let builder = it.builder().order(Order::PerPartition).batch(10, ms(0));
    let summary = it.run(builder.absent_key(AbsentKey::Fail).on_exhausted(Policy::Skip)).unwrap();
    assert_eq!(it.done(""), "a:0 a:1 b:1 a:2");
    assert_eq!((summary.turns_done, summary.records_skipped), (3, 1));
}

#[test]
fn a_redrive_extracts_the_key_again_and_never_overlaps_a_turn_of_the_new_group() {
    for paused in [false, true] {
        let it = Fixture::new("none other");
        let builder = it.builder().absent_key(AbsentKey::Fail).on_exhausted(it.park());
        let summary = it.during(builder, async |handle| {
            it.world.sleep(ms(1000)).await;
            it.letters().redrive(UNKEYED_GROUP).await.unwrap();
            it.world.sleep(ms(1000)).await;
            let letters = it.letters().show(UNKEYED_GROUP).await.unwrap();
            assert_eq!((letters.len(), letters[0].1.attempts), (2, 2));
            for ((place, _), payload) in letters.into_iter().zip(["a:x", "a:y"]) {
                it.letters().supersede(place, Some(payload.into())).await.unwrap();
            }
            if paused {
                handle.pause_group("a");
            }
            it.send(&"a:1 ".repeat(40)).await;
            it.world.sleep(ms(125)).await;
            it.letters().redrive(UNKEYED_GROUP).await.unwrap();
            it.world.sleep(ms(500)).await;
            assert_eq!(it.done("a:x").is_empty(), paused, "the group's backlog must not delay it");
            handle.resume_group("a");
            it.world.sleep(ms(5000)).await;
        });
        assert_eq!((summary.records_redriven, summary.records_done), (2, 42));
        assert_eq!(
            it.done("a").replace("a:1", "").split_whitespace().collect::<String>(),
            "a:xa:y"
        );
        assert_eq!(it.waiting(), [""; 0]);
    }
}

#[test]
fn dead_letters_of_another_extractor_are_redriven_under_the_present_one() {
    let it = Fixture::new("a:1 b:1");
    let policy = || Policy::dead_letter(it.letters.clone());
    let fail = async |_| Err(Failure::permanent("no such case"));
    let groups = RefCell::new(BTreeSet::new());
    let note = |turn: Turn| {
        groups.borrow_mut().insert(turn.group().unwrap().to_string());
        it.handle(turn)
    };
    let one_group = || it.plain().ordering_key("one", |_| Some("all".into()));
    for (before, after, expected) in [
        (it.builder(), it.plain(), &["event-a:1", "event-b:1"][..]),
        (it.plain(), one_group(), &["all"]),
    ] {
        it.world.block_on(before.on_exhausted(policy()).until_end().run_local(fail)).unwrap();
        it.world.block_on(it.letters().redrive_all()).unwrap();
        it.world.block_on(after.on_exhausted(policy()).until_end().run_local(note)).unwrap();
        assert!(groups.take().iter().eq(expected));
        assert_eq!(it.done("").len(), "a:1 b:1".len());
        it.done.take();
        it.world.block_on(it.send("a:1 b:1"));
    }
}

#[test]
fn a_changed_extractor_is_refused_until_the_held_groups_are_redriven() {
    type Setup = fn(ConsumerBuilder) -> ConsumerBuilder;
    let (none, first): (Setup, Setup) = (|it| it, |it| it.ordering_key("prefix", prefix));
    let renamed: Setup = |it| it.ordering_header("entity");
    let same_name: Setup = |it| it.ordering_key("prefix", |_| Some("all".into()));
    let changes = [(none, first), (first, none), (first, renamed), (first, same_name)];
    for (number, (before, after)) in changes.into_iter().enumerate() {
        let it = Fixture::new("a:1");
        let run = |setup: Setup| it.run(setup(it.plain()).on_exhausted(it.park()));
        it.bad.set("a:1");
        run(before).unwrap();
        it.bad.set("");
        it.world.block_on(it.send("a:2"));
        let error = run(after).unwrap_err();
        assert_eq!((error.kind(), it.done("").as_str()), (ErrorKind::Config, ""));
        assert!(error.to_string().contains("another `ordering_key`"), "{error}");

        it.world.block_on(it.letters().redrive_all()).unwrap();
        run(before).unwrap();
        it.world.block_on(it.send("a:3"));
        run(after).unwrap();
        // Without an extractor, the first two records have different keys, and so no order.
        let is_unordered = number == 0 && it.done("") == "a:2 a:1 a:3";
        assert!(it.done("") == "a:1 a:2 a:3" || is_unordered, "{number}: {}", it.done(""));
    }
}

#[test]
fn abandon_letters_discards_the_held_groups_of_another_extractor() {
    let it = Fixture::new("a:1 a:2");
    it.bad.set("a:1");
    it.run(it.builder().on_exhausted(it.park())).unwrap();
    it.world.block_on(it.send("a:3"));
    let renamed = || it.plain().ordering_header("entity").on_exhausted(it.park());
    it.run(renamed().abandon_letters()).unwrap();
    it.run(renamed()).unwrap();
    assert_eq!((it.done("").as_str(), it.waiting().len()), ("a:3", 0));
}

#[test]
fn the_read_window_does_not_drift_when_the_size_of_records_changes() {
    // Keys that are much longer, and much shorter, than those of the records.
    for (record_key, ordering_key) in [(1, 2000), (2000, 1)] {
        let it = Fixture::new("");
        let records = (0..3000).map(|n| ("k".repeat(record_key), format!("{n:01000}")));
        it.world.block_on(crate::support::fill(it.log.clone(), records));
        let (read, done) = (Arc::new(AtomicU64::new(0)), Cell::new(0));
        let count = Arc::clone(&read);
        let builder = it.plain().ordering_key("wide", move |_| {
            Some(
                count.fetch_add(1, Ordering::SeqCst).to_le_bytes().repeat(250)[..ordering_key]
                    .into(),
            )
        });
        let ahead = RefCell::new(Vec::new());
        let handler = async |_| {
            ahead.borrow_mut().push(read.load(Ordering::SeqCst) - done.replace(done.get() + 1));
            it.world.sleep(ms(1)).await;
            Ok::<_, Failure>(())
        };
        // The bytes allow about 32 rekeyed records.
        let builder = builder.budget(Budget::new(256, 100_000)).concurrency(1).until_end();
        assert_eq!(it.world.block_on(builder.run_local(handler)).unwrap().records_done, 3000);
        let ahead = ahead.take();
        let most = |range: std::ops::Range<usize>| *ahead[range].iter().max().unwrap();
        for most in [most(500..1000), most(2400..2900)] {
            assert!((24..=100).contains(&most), "{most} records ahead with keys of {ordering_key}");
        }
    }
}

#[test]
fn records_that_are_read_again_from_a_file_log_keep_their_extracted_key() {
    let folder = tempfile::tempdir().unwrap();
    let log = FileLog::open(folder.path()).open_blocking().unwrap();
    let payloads = (0..100).map(|n| format!("a:{n:05000}"));
    let records = payloads.clone().map(|payload| ("key".to_owned(), payload));
    futures::executor::block_on(crate::support::fill(log.clone(), records));
    assert!(log.info().rereadable);
    let (extractions, seen) = (Arc::new(AtomicU64::new(0)), RefCell::new(Vec::new()));
    let count = Arc::clone(&extractions);
    let builder = log.subscribe("test").count_attempts().ordering_key("prefix", move |record| {
        count.fetch_add(1, Ordering::SeqCst);
        prefix(record)
    });
    // A group over its share of the bytes drops its bodies.
    let run =
        builder.budget(Budget::new(256, 100_000)).until_end().run_local(async |turn: Turn| {
            let is_read = extractions.load(Ordering::SeqCst) >= 100;
            if turn.offset().get() == 0 && (turn.attempt() < 3 || !is_read) {
                return Err(Failure::transient("not yet"));
            }
            seen.borrow_mut().push((turn.group().cloned(), turn.payload().to_vec()));
            Ok(())
        });
    futures::executor::block_on(run).unwrap();
    assert!(seen.take().into_iter().eq(payloads.map(|it| (Some("a".into()), it.into_bytes()))));
    assert!(extractions.load(Ordering::SeqCst) > 100, "no record was read again");
}

/// Runs for a second on 2,000 records of the slow group `a` and then 100 of others, which isolates `a`.
fn isolated() -> Fixture {
    let payloads = (0..2100).map(|n| if n < 2000 { format!("a:{n} ") } else { format!("z{n}:0 ") });
    let it = Fixture::new(&payloads.collect::<String>());
    let summary = it.during(it.builder().budget(SMALL), async |handle| {
        it.world.sleep(ms(1000)).await;
        assert!(handle.explain("a").unwrap().cursor.is_some());
    });
    assert_eq!((summary.isolations, it.done("z").split(' ').count()), (1, 100));
    it
}

/// Finishes the log of [`isolated`]. Returns why its cursors were discarded, and how many records repeated.
fn finish(it: &Fixture, builder: ConsumerBuilder) -> (Vec<&'static str>, usize) {
    let (sender, reasons) = std::sync::mpsc::channel();
    let builder = builder.budget(SMALL).on_warning(move |warning| {
        if let Warning::IsolationDiscarded { why, .. } = warning {
            sender.send(*why).unwrap();
        }
    });
    it.run(builder).unwrap();
    let (all, mut seen) = (it.done(""), BTreeSet::new());
    let repeats = all.split(' ').filter(|payload| !seen.insert(*payload)).count();
    (reasons.try_iter().collect(), repeats)
}

#[test]
fn an_isolated_group_resumes_under_the_same_extractor_without_repeats() {
    let it = isolated();
    assert_eq!(finish(&it, it.builder()), (vec![], 0));
    assert!(it.done("a").split(' ').eq((0..2000).map(|n| format!("a:{n}"))));
}

#[test]
fn cursors_stay_valid_after_a_claim_has_absorbed_dead_letters() {
    let it = isolated();
    let is_down = Arc::new(AtomicBool::new(false));
    let fails = Arc::clone(&is_down);
    let store =
        Hooked::new(it.store.clone())
            .fail_if(Call::Commit, ErrorKind::Unavailable, move || fails.load(Ordering::SeqCst));
    let crashing = ConsumerBuilder::new("test", it.log.clone(), store).runtime(it.world.clone());
    let crashing = crashing.ordering_key("prefix", prefix).budget(SMALL).on_exhausted(it.park());
    it.bad.set("y:bad");
    let script = async {
        it.world.sleep(ms(500)).await;
        is_down.store(true, Ordering::SeqCst);
        it.send("y:bad y:next").await;
        it.world.sleep(ms(500)).await;
    };
    let run = crashing.run_local(|turn| it.handle(turn));
    drop(it.world.block_on(futures::future::select(Box::pin(run), Box::pin(script))));
    it.running.take();
    assert_eq!(it.world.block_on(it.letters().discard_all()).unwrap(), 2);
    let builder = || it.builder().on_exhausted(it.park());
    it.during(builder().budget(SMALL), async |_| it.world.sleep(ms(500)).await);
    assert_eq!(finish(&it, builder()).0, [""; 0]);
    assert_eq!((it.done("y"), it.waiting()), (String::new(), vec![]));
}

#[test]
fn cursors_are_valid_before_the_reader_has_passed_the_ranges_of_an_earlier_claim() {
    let payloads = (0..2100).map(|n| if n < 2000 { format!("a:{n} ") } else { format!("z{n}:0 ") });
    let it = Fixture::new(&payloads.collect::<String>());
    let second = async |_: &Handle| it.world.sleep(ms(1000)).await;
    assert_eq!(it.during(it.builder(), second).isolations, 0);
    let log = Hooked::new(it.log.clone()).on_read(async |log, wants, max| match wants[0].from {
        from if from.get() > 1000 => std::future::pending().await,
        _ => log.read(&wants, max).await,
    });
    let stalled = ConsumerBuilder::new("test", log, it.store.clone()).runtime(it.world.clone());
    let stalled = stalled.ordering_key("prefix", prefix).budget(SMALL);
    assert_eq!(it.during(stalled, second).isolations, 1);
    assert_eq!(finish(&it, it.builder()), (vec![], 0));
}

#[test]
fn a_changed_extractor_discards_the_cursors_and_loses_nothing() {
    // With the old cursor, each of these would take the backlog of `a` for finished.
    type Setup = fn(ConsumerBuilder) -> ConsumerBuilder;
    let changes: [(Setup, &str, bool); 3] = [
        // Without an extractor, every record is its own group.
        (|it| it, "another rule", false),
        (|it| it.ordering_key("v2", |_| Some("all".into())), "another rule", true),
        (|it| it.ordering_key("prefix", |_| Some("all".into())), "kept its name", true),
    ];
    for (change, why, keeps_order) in changes {
        let it = isolated();
        let (reasons, repeats) = finish(&it, change(it.plain()));
        assert!(reasons.len() == 1 && reasons[0].contains(why), "{reasons:?}");
        assert_eq!((repeats, it.done("a").split(' ').count()), (100, 2000));
        let is_ordered = it.done("a").split(' ').eq((0..2000).map(|n| format!("a:{n}")));
        assert!(is_ordered || !keeps_order);
    }
}

#[test]
fn an_extractor_that_changes_any_one_key_under_its_name_loses_nothing() {
    for payload in ["a:777", "a:1999"] {
        let it = isolated();
        // A claim in between must carry the check along.
        it.during(it.builder().budget(SMALL), async |_| it.world.sleep(ms(1000)).await);
        let finer = move |record: &Record| match record.payload()? == payload {
            true => Some("finer".into()),
            false => prefix(record),
        };
        let (reasons, _) = finish(&it, it.plain().ordering_key("prefix", finer));
        assert_eq!(it.done("a").split(' ').count(), 2000);
        assert!(reasons.len() == 1 && reasons[0].contains("kept its name"), "{reasons:?}");
    }
}

#[test]
fn a_dead_letter_of_an_earlier_extractor_is_not_compared_with_a_cursor_of_the_same_key() {
    let payloads: String = (0..2000).map(|n| format!("a:{n} ")).collect();
    let it = Fixture::new(&format!("a:first z:1 {payloads}"));
    let policy = || Policy::dead_letter(it.letters.clone());
    // The first extractor puts `z:1` into group `a`, and the others into a group that never finishes.
    let swap = |record: &Record| Some(if prefix(record)? == "z" { "a" } else { "b" }.into());
    it.bad.set("z:1");
    let pause = |group| {
        let world = it.world.clone();
        async move |handle: &Handle| {
            handle.pause_group(group);
            world.sleep(ms(1000)).await;
        }
    };
    it.during(it.plain().ordering_key("swap", swap).on_exhausted(policy()), pause("b"));
    let builder = || it.builder().budget(SMALL).on_exhausted(policy());
    assert_eq!(it.during(builder(), pause("a")).isolations, 1);
    it.during(builder(), pause("a"));
    assert_eq!(it.waiting(), ["a 1 dead"]);
}

#[test]
fn retention_up_to_the_committed_offset_keeps_the_cursors() {
    let it = isolated();
    let next = it.world.block_on(crate::common::progress_of(&it.log, &it.store, 0)).next;
    it.log.trim(Partition::new(0), next).unwrap();
    assert_eq!(finish(&it, it.builder()), (vec![], 0));
}

#[test]
fn a_deleted_witness_keeps_the_cursors() {
    let it = isolated();
    it.log.trim(Partition::new(0), Offset::new(1500)).unwrap();
    assert_eq!(finish(&it, it.builder().out_of_range(OutOfRange::Earliest)), (vec![], 0));
    assert!(it.done("a").ends_with("a:1998 a:1999"));
}

#[test]
fn an_extractor_that_changes_under_its_name_loses_nothing_of_a_backlog_that_retention_has_cut() {
    let it = isolated();
    it.log.trim(Partition::new(0), Offset::new(1500)).unwrap();
    let finer = |record: &Record| match record.payload()? == "a:1777" {
        true => Some("finer".into()),
        false => prefix(record),
    };
    let builder = it.plain().ordering_key("prefix", finer).out_of_range(OutOfRange::Earliest);
    let (reasons, _) = finish(&it, builder);
    let done = it.done("a");
    assert!((1500..2000).all(|n| done.contains(&format!("a:{n}"))));
    assert!(reasons.len() == 1 && reasons[0].contains("retention"), "{reasons:?}");
}

#[test]
fn the_name_must_not_be_empty() {
    let error = Fixture::new("").plain().ordering_key("", prefix).build().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
}
