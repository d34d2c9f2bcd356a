//! Blocking sends, which write on the caller's thread, and sends of many records.

use std::cell::Cell;
use std::io::ErrorKind as Io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::*;
use procession_testkit::wait_until;

use super::support::*;
use crate::disk::{Clock, Fault, FaultOp, MemoryDisk, RealClock};
use crate::{FileLog, OpenOptions};

thread_local! {
    static HOOK: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
}

/// Runs the hook of the thread that reads it. The writer does so between a write and its sync.
#[derive(Debug, Default)]
struct HookClock(RealClock);

impl Clock for HookClock {
    fn now(&self) -> Duration {
        HOOK.take().into_iter().for_each(|hook| hook());
        self.0.now()
    }

    fn wall(&self) -> Timestamp {
        self.0.wall()
    }
}

fn hooked(disk: &MemoryDisk) -> OpenOptions {
    options(disk).partitions(1).clock(Arc::new(HookClock::default()))
}

fn numbered(number: usize) -> Record {
    record("a", &format!("{number:0>200}"))
}

fn numbers(log: &FileLog) -> Vec<usize> {
    contents(log, 0).iter().map(|(_, _, payload)| payload.parse().unwrap()).collect()
}

/// Sends 0, 1, … until this thread finds the writer idle, and runs `hook` during that write. Returns the
/// last number and its result.
fn send_until_inline(
    log: &FileLog,
    hook: impl FnOnce() + 'static,
) -> (usize, Result<Receipt, SendError>) {
    let producer = Producer::new(log.clone());
    HOOK.set(Some(Box::new(hook)));
    for number in 0..100_000 {
        let result = producer.send_blocking(numbered(number));
        let Some(hook) = HOOK.take() else { return (number, result) };
        HOOK.set(Some(hook));
        result.unwrap();
    }
    panic!("no blocking send wrote on its own thread");
}

#[test]
fn only_a_blocking_send_that_waits_for_a_write_writes_on_its_own_thread() {
    let disk = MemoryDisk::new();
    let log = hooked(&disk).open_blocking().unwrap();
    assert_eq!(send_until_inline(&log, || {}).1.unwrap().durability, Durability::Synced);
    let producer = Producer::new(log.clone());
    let buffered = Producer::builder(log).durability(Durability::Buffered).build();
    HOOK.set(Some(Box::new(|| panic!("wrote on the sender's thread"))));
    for number in 0..100 {
        block_on(producer.send(numbered(number))).unwrap();
        assert!(block_on(producer.send_many([numbered(0), numbered(1)])).iter().all(Result::is_ok));
        buffered.send_blocking(numbered(number)).unwrap();
    }
    assert!(HOOK.take().is_some());
}

#[test]
fn all_kinds_of_sends_keep_the_call_order_of_each_thread() {
    let disk = MemoryDisk::new();
    let log = hooked(&disk).open_blocking().unwrap();
    // Small enough that some blocking sends wait for capacity.
    let producer = Producer::builder(log.clone()).bytes_in_flight_max(4 << 10).build();
    let send = |key: &str| {
        let mut records = (0..).map(|number| record(key, &format!("{number:0>200}")));
        for _ in 0..50 {
            let one = producer.send(records.next().unwrap());
            producer.send_blocking(records.next().unwrap()).unwrap();
            let many = producer.send_many(records.by_ref().take(15));
            let mut results = producer.send_many_blocking(records.by_ref().take(3));
            results.extend(block_on(many).into_iter().chain([block_on(one)]));
            assert!(results.len() == 19 && results.iter().all(Result::is_ok));
        }
    };
    let keys = ["a", "b", "c"];
    thread::scope(|scope| keys.map(|key| scope.spawn(move || send(key))).map(drop));
    let all = contents(&log, 0);
    for key in keys {
        let own = all.iter().filter(|(_, found, _)| found == key);
        assert!(own.map(|(_, _, payload)| payload.parse::<usize>().unwrap()).eq(0..1000), "{key}");
    }
}

#[test]
fn records_that_arrive_during_a_blocking_write_are_written_next() {
    let disk = MemoryDisk::new();
    let log = hooked(&disk).open_blocking().unwrap();
    let (producer, (later, sent)) = (Producer::new(log.clone()), std::sync::mpsc::channel());
    // More than the append queue holds.
    let hook = move || later.send(producer.send_many((0..400).map(numbered))).unwrap();
    let (last, result) = send_until_inline(&log, hook);
    result.unwrap();
    assert!(block_on(sent.recv().unwrap()).iter().all(Result::is_ok));
    assert!(numbers(&log).into_iter().eq((0..=last).chain(0..400)));
}

#[test]
fn a_flushed_blocking_send_is_synced_later_without_another_send() {
    let disk = MemoryDisk::new();
    let log = hooked(&disk).durability(Durability::Flushed).open_blocking().unwrap();
    let (last, result) = send_until_inline(&log, || {});
    assert_eq!(result.unwrap().durability, Durability::Flushed);
    wait_until(|| numbers(&log).len() == last + 1);
}

#[test]
fn a_close_waits_for_a_blocking_write_and_later_sends_are_refused() {
    let disk = MemoryDisk::new();
    let log = hooked(&disk).open_blocking().unwrap();
    let (closing, same_disk) = (log.clone(), disk.clone());
    let (last, result) = send_until_inline(&log, move || {
        assert!(closing.close().now_or_never().is_none());
        assert_eq!(hooked(&same_disk).open_blocking().unwrap_err().kind(), ErrorKind::Locked);
    });
    assert_eq!(result.unwrap().durability, Durability::Synced);
    let producer = Producer::new(log.clone());
    let mut results = producer.send_many_blocking([numbered(0), numbered(1)]);
    results.push(producer.send_blocking(numbered(2)));
    for (number, result) in results.into_iter().enumerate() {
        let (record, error) = result.unwrap_err().into_parts();
        assert_eq!(error.kind(), ErrorKind::Closed);
        assert_eq!(record.unwrap().payload(), numbered(number).payload());
    }
    block_on(log.close()).unwrap();
    let log = hooked(&disk).open_blocking().unwrap();
    assert!(log.recovery().clean && numbers(&log).into_iter().eq(0..=last));
}

#[test]
fn a_failed_sync_on_the_callers_thread_poisons_the_log() {
    let disk = MemoryDisk::new();
    let log = hooked(&disk).open_blocking().unwrap();
    let fault =
        Fault { op: FaultOp::Sync, path: ".seg".into(), after: 0, kind: Io::Other, stays: true };
    let error = send_until_inline(&log, move || disk.fail(fault)).1.unwrap_err();
    assert!(error.kind() == ErrorKind::Poisoned && error.record().is_none(), "{error:?}");
    let error = Producer::new(log.clone()).send_blocking(numbered(0)).unwrap_err();
    assert!(error.kind() == ErrorKind::Poisoned && error.record().is_some(), "{error:?}");
    assert_eq!(block_on(log.close()).unwrap_err().kind(), ErrorKind::Poisoned);
}

#[test]
fn a_panic_on_the_callers_thread_poisons_the_log() {
    let disk = MemoryDisk::new();
    let log = hooked(&disk).open_blocking().unwrap();
    let send = || send_until_inline(&log, || std::panic::resume_unwind(Box::new("injected")));
    assert!(catch_unwind(AssertUnwindSafe(send)).unwrap_err().downcast_ref() == Some(&"injected"));
    let error = Producer::new(log.clone()).send_blocking(numbered(0)).unwrap_err();
    assert!(error.kind() == ErrorKind::Poisoned && error.record().is_some(), "{error:?}");
    assert_eq!(block_on(log.close()).unwrap_err().kind(), ErrorKind::Poisoned);
}

#[test]
fn a_full_disk_returns_every_record_of_a_blocking_send() {
    let disk = MemoryDisk::new();
    // The clock stands still, so no mark is written that could hit the fault.
    let log = hooked(&disk).clock(Arc::new(TestClock::default())).open_blocking().unwrap();
    let producer = Producer::new(log.clone());
    let (op, kind) = (FaultOp::TornWrite, Io::StorageFull);
    disk.fail(Fault { op, path: ".seg".into(), after: 0, kind, stays: false });
    let returned = producer.send_many_blocking((0..20).map(numbered)).into_iter().map(|result| {
        let (record, error) = result.unwrap_err().into_parts();
        assert_eq!(error.kind(), ErrorKind::Full);
        record.unwrap()
    });
    assert!(producer.send_many_blocking(returned).iter().all(Result::is_ok));
    assert!(numbers(&log).into_iter().eq(0..20));
}

#[test]
fn acknowledged_blocking_sends_survive_a_power_cut_at_any_point() {
    for changes in 0..120 {
        let disk = MemoryDisk::new();
        let log = hooked(&disk).open_blocking().unwrap();
        let (producer, mut acknowledged) = (Producer::new(log.clone()), 0);
        disk.power_off_after(changes);
        while producer.send_blocking(numbered(acknowledged)).is_ok() {
            let many = producer.send_many_blocking((1..=20).map(|n| numbered(acknowledged + n)));
            acknowledged += 1 + many.iter().take_while(|result| result.is_ok()).count();
        }
        drop(producer);
        crash(log, &disk, changes);
        let found = numbers(&hooked(&disk).open_blocking().unwrap());
        assert!(found.len() >= acknowledged, "cut after {changes}: {found:?}, {acknowledged}");
        assert!(found.iter().copied().eq(0..found.len()), "cut after {changes}: {found:?}");
    }
}

#[test]
fn an_idempotent_producer_numbers_the_records_after_a_refused_one_without_a_gap() {
    let disk = MemoryDisk::new();
    let log = hooked(&disk).open_blocking().unwrap();
    let producer = block_on(Producer::builder(log.clone()).id("orders").build()).unwrap();
    let first = producer.send_blocking(numbered(0)).unwrap();
    let results = producer.send_many_blocking([numbered(1), record_of(9000, "x"), numbered(2)]);
    let kinds: Vec<_> = results.iter().map(|it| it.as_ref().err().map(SendError::kind)).collect();
    assert_eq!(kinds, [None, Some(ErrorKind::TooLarge), None]);
    assert_eq!(block_on(producer.send_as(0, numbered(0))).unwrap(), first);
    block_on(producer.send_as(3, numbered(3))).unwrap();
    assert_eq!(numbers(&log), [0, 1, 2, 3]);
}
