//! `subscribe_for_production` on a file log, and the choices that it leaves to the build.

use std::path::Path;
use std::sync::Mutex;

use futures::executor::block_on;
use procession::consumer::Order;
use procession::{
    AbsentKey, AnyLog, ConsumerBuilder, Error, ErrorKind, Failure, FileLog, Headers, Letters, Log,
    Policy, Producer, Record, Summary, Turn,
};
use procession_memory::MemoryLog;

use crate::logs;

fn source(folder: &Path, records: impl IntoIterator<Item = Record>) -> FileLog {
    let log = FileLog::open(folder.join("orders")).partitions(1).open_blocking().unwrap();
    let producer = Producer::builder(log.clone()).absent_key(AbsentKey::Serial).build();
    for record in records {
        block_on(producer.send(record)).unwrap();
    }
    log
}

fn keyless(payload: &'static str) -> Record {
    Record::from_parts(None, Some(payload.into()), Headers::default(), None)
}

fn subscribe(log: &FileLog, name: &str) -> Result<ConsumerBuilder, Error> {
    block_on(log.subscribe_for_production(name))
}

/// Fails the payload "bad", and returns the others in the order in which they ran.
fn run(builder: ConsumerBuilder) -> Result<(Summary, Vec<String>), Error> {
    let handled = Mutex::new(Vec::new());
    let summary = block_on(builder.until_end().run_local(async |turn: Turn| {
        if turn.payload() == b"bad" {
            return Err(Failure::permanent("bad"));
        }
        handled.lock().unwrap().push(String::from_utf8_lossy(turn.payload()).into_owned());
        Ok(())
    }))?;
    Ok((summary, handled.into_inner().unwrap()))
}

#[test]
fn a_failing_key_is_parked_beside_the_source_and_records_without_a_key_run_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let records = [keyless("1"), Record::new("a", "bad"), keyless("2"), Record::new("a", "later")];
    logs::capture();
    let log = AnyLog::from(source(folder.path(), records));
    let (summary, handled) =
        run(block_on(log.subscribe_for_production("billing")).unwrap()).unwrap();
    assert_eq!((summary.records_parked, handled), (2, vec!["1".to_owned(), "2".to_owned()]));
    logs::assert_logged(1, &["WARN", "is being parked with its key"]);

    let parked = FileLog::open(folder.path().join("billing-parked")).open_blocking().unwrap();
    assert_eq!(parked.cleanup_policy().retain_for.unwrap().as_secs(), 7 * 24 * 3600);
    assert_eq!(block_on(Letters::new(parked).list()).unwrap()[0].letters, 2);
}

#[cfg(unix)]
#[test]
fn consumers_that_start_together_share_one_park_log() {
    for _ in 0..5 {
        let folder = tempfile::tempdir().unwrap();
        let log = source(folder.path(), [Record::new("a", "bad")]);
        let mut builders: Vec<_> = std::thread::scope(|scope| {
            let starts = [(); 4].map(|()| scope.spawn(|| subscribe(&log, "billing").unwrap()));
            starts.map(|it| it.join().unwrap()).into()
        });
        assert_eq!(run(builders.pop().unwrap()).unwrap().0.records_parked, 1);
    }
}

#[test]
fn a_lost_park_log_is_not_created_again_while_it_held_keys() {
    let folder = tempfile::tempdir().unwrap();
    let log = source(folder.path(), [Record::new("a", "bad")]);
    run(subscribe(&log, "billing").unwrap()).unwrap();
    let park_log = folder.path().join("billing-parked");
    std::fs::remove_dir_all(&park_log).unwrap();

    let error = subscribe(&log, "billing").unwrap_err();
    assert!(error.to_string().contains("the progress says that keys are parked"), "{error}");
    assert!(error.to_string().contains("After losing a park log"), "{error}");
    assert!(!park_log.exists());
}

#[test]
fn a_log_that_is_created_for_a_subscription_with_progress_gets_a_warning() {
    logs::capture();
    let folder = tempfile::tempdir().unwrap();
    let log = source(folder.path(), [Record::new("a", "1")]);
    run(log.subscribe("migrated")).unwrap();
    drop(subscribe(&log, "migrated").unwrap());
    drop(subscribe(&log, "brand-new").unwrap());
    logs::assert_logged(1, &["WARN", "created the log", "migrated-parked"]);
    logs::assert_logged(1, &["INFO", "created the log", "brand-new-parked"]);
}

#[test]
fn a_log_of_other_records_is_no_park_log() {
    let folder = tempfile::tempdir().unwrap();
    let other = FileLog::open(folder.path().join("billing-parked")).open_blocking().unwrap();
    block_on(other.producer().send(Record::new("a", "1"))).unwrap();
    let error = subscribe(&other, "billing").unwrap_err();
    assert!(error.to_string().contains("has the name of a log"), "{error}");
    let log = source(folder.path(), [Record::new("a", "1")]);
    let error = subscribe(&log, "billing").unwrap_err();
    assert!(error.to_string().contains("a log of other records"), "{error}");

    logs::capture();
    run(log.subscribe("billing").on_exhausted(Policy::park(other))).unwrap();
    logs::assert_logged(1, &["WARN", "has other records too"]);
}

#[test]
fn the_park_log_takes_the_records_of_its_source_and_a_larger_added_log_gets_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let options = |name| FileLog::open(folder.path().join(name)).round_bytes_max(16 << 20);
    let log = options("orders").record_bytes_max(9 << 20).open_blocking().unwrap();
    block_on(log.producer().send(Record::new(vec![7; 100], vec![7; (9 << 20) - 100]))).unwrap();
    let builder = subscribe(&log, "billing").unwrap().until_end();
    let failing = builder.run_local(async |_| Err(Failure::permanent("bad")));
    assert_eq!(block_on(failing).unwrap().records_parked, 1);

    logs::capture();
    let larger = options("refunds").record_bytes_max(10 << 20).open_blocking().unwrap();
    drop(subscribe(&log, "billing").unwrap().log(larger).build().unwrap());
    logs::assert_logged(1, &["WARN", "blocks its key instead of being parked"]);
}

#[test]
fn the_ordering_key_decides_what_becomes_of_a_record_without_one() {
    let folder = tempfile::tempdir().unwrap();
    let log = source(folder.path(), [Record::new("a", "1")]);
    let (summary, _) = run(subscribe(&log, "header").unwrap().ordering_header("entity")).unwrap();
    assert_eq!((summary.records_done, summary.records_dead), (0, 1));

    let by_function = |name| subscribe(&log, name).unwrap().ordering_key("none", |_| None);
    assert_eq!(run(by_function("function")).unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(run(by_function("function").absent_key(AbsentKey::Serial)).unwrap().1, ["1"]);
}

#[test]
fn another_order_needs_another_policy_and_the_error_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let log = source(folder.path(), [keyless("1"), Record::new("a", "2")]);
    let builder = || subscribe(&log, "billing").unwrap().order(Order::PerPartition);
    let error = builder().build().unwrap_err().to_string();
    assert!(error.contains("`subscribe_for_production`") && error.contains("`on_exhausted`"));
    let (_, handled) = run(builder().on_exhausted(Policy::dead_letter(MemoryLog::new(1)))).unwrap();
    assert_eq!(handled, ["1", "2"]);
}

#[cfg(feature = "serde")]
#[test]
fn the_advice_for_a_record_without_a_key_works_with_a_park_log() {
    let folder = tempfile::tempdir().unwrap();
    let log = source(folder.path(), [Record::new("a", "1"), keyless("2")]);
    let parked = MemoryLog::new(1);
    let builder = || {
        let builder = log.subscribe("billing").absent_key(AbsentKey::Reject);
        builder.on_exhausted(Policy::park(parked.clone()))
    };
    let error = run(builder()).unwrap_err().to_string();
    assert!(error.contains(r#"set `absent_key` to "serial""#), "{error}");
    let settings = toml::from_str(r#"absent_key = "serial""#).unwrap();
    assert!(run(builder().settings(&settings)).unwrap().1.contains(&"2".to_owned()));
}

#[cfg(feature = "serde")]
#[test]
fn failing_a_record_without_a_key_needs_an_ordering_key() {
    let folder = tempfile::tempdir().unwrap();
    let log = source(folder.path(), []);
    let settings = toml::from_str(r#"absent_key = "fail""#).unwrap();
    let builder = || log.subscribe("billing").settings(&settings);
    let error = builder().build().unwrap_err().to_string();
    assert!(error.contains("needs `ordering_key`"), "{error}");
    drop(builder().ordering_header("entity").build().unwrap());
    drop(builder().absent_key(AbsentKey::Serial).build().unwrap());
}
