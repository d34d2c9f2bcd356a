//! Checks the parker, write groups and blocking appends under many thread schedules. Run by `scripts/interleavings`;
//! `core/src/interleavings.rs` describes what shuttle can observe.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{Batch, Durability, Outcome, Partition, Receipts, Record};
use shuttle::future::block_on;
use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::{Config, Runner, thread};

use crate::FileLog;
use crate::append::pending::OnDrop;
use crate::append::shared_writer::SharedWriter;
use crate::append::write_group::{Entry, WriteGroup, WriteOutcome};
use crate::disk::MemoryDisk;
use crate::sync::Mutex;
use crate::worker::{Parker, StepOutcome, Worker, run};

/// Runs half of the schedules randomly and half with PCT. `PROCESSION_SCHEDULES` scales their
/// number, in per cent.
fn explore(schedules: usize, test: fn()) {
    let percent = std::env::var("PROCESSION_SCHEDULES");
    let percent = percent.map_or(100, |text| text.parse().expect("a number of per cent"));
    let each = (schedules * percent / 200).max(1);
    println!("{each} random schedules, {each} by PCT; a failing one is printed");
    go(RandomScheduler::new(each), test);
    go(PctScheduler::new(3, each), test);
}

fn go(scheduler: impl Scheduler + 'static, test: fn()) {
    let mut config = Config::new();
    config.stack_size = 256 << 10;
    config.silence_warnings = true;
    config.ungraceful_shutdown_config.immediately_return_on_panic = true;
    Runner::new(scheduler, config).run(test);
}

/// A queue and the parker of its worker.
#[derive(Default)]
struct Inbox {
    parker: Arc<Parker>,
    queue: Mutex<VecDeque<u32>>,
}

/// Receives one message per step, and stops after the fourth.
struct Receiver {
    inbox: Arc<Inbox>,
    taken: Vec<u32>,
}

impl Worker for Receiver {
    fn parker(&self) -> &Arc<Parker> {
        &self.inbox.parker
    }

    fn step(&mut self) -> StepOutcome {
        match self.inbox.queue.lock().unwrap().pop_front() {
            Some(number) => self.taken.push(number),
            None => return StepOutcome::Idle(None),
        }
        if self.taken.len() == 4 { StepOutcome::Stop } else { StepOutcome::More }
    }
}

/// Two threads each send two messages while the worker parks. A lost wake-up is a deadlock.
#[test]
fn a_ring_while_the_worker_goes_to_sleep_is_heard() {
    explore(10_000, || {
        let inbox = Arc::new(Inbox::default());
        let worker = {
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || {
                let receiver = Receiver { inbox, taken: Vec::new() };
                run(receiver, Duration::ZERO);
            })
        };
        let send = |inbox: &Inbox, number: u32| {
            inbox.queue.lock().unwrap().push_back(number);
            inbox.parker.unpark();
        };
        let other = {
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || (0..2).for_each(|number| send(&inbox, number)))
        };
        (2..4).for_each(|number| send(&inbox, number));
        other.join().unwrap();
        worker.join().unwrap();
    });
}

/// Two appends poll one write group while a third thread resolves it. Each must get its receipt.
#[test]
fn whoever_asks_while_a_round_is_resolved_gets_its_own_receipt() {
    explore(10_000, || {
        let write_group = Arc::new(WriteGroup::default());
        let waits: Vec<_> = (0..2)
            .map(|first: u32| {
                let write_group = Arc::clone(&write_group);
                thread::spawn(move || {
                    let outcomes = block_on(poll_fn(|cx| write_group.poll(first, 1, cx)));
                    let outcome = outcomes.into_iter().next().unwrap();
                    let Outcome::Stored(receipt) = outcome else { panic!("{outcome:?}") };
                    assert_eq!(receipt.offset.get(), 7 + u64::from(first));
                })
            })
            .collect();
        let entry = |number: u64| Entry { offset: 7 + number, sequence: 0, partition: 0, at: 0 };
        write_group.resolve(WriteOutcome::Stored(vec![entry(0), entry(1)], Durability::Synced));
        waits.into_iter().for_each(|wait| wait.join().unwrap());
    });
}

/// Two threads mix blocking and async appends, and one of them then closes the log. A lost wake-up of
/// the writer thread is a deadlock.
#[test]
fn blocking_appends_share_the_writer_with_its_thread_and_keep_their_order() {
    explore(1_000, || {
        let options = FileLog::open("/log").disk(Arc::new(MemoryDisk::new())).partitions(1);
        let options = options.segment_bytes(64 << 10).round_bytes_max(16 << 10);
        let parts = options.record_bytes_max(4 << 10).progress_bytes(4 << 10).open_parts().unwrap();
        let appender = Arc::clone(&parts.handles.appender);
        let (writer, handle) = SharedWriter::new(parts.writer);
        let writer = thread::spawn(move || run(writer, Duration::ZERO));
        let (handle, closing) = (Arc::new(handle), Arc::clone(&appender));
        // The sequences of the records that were stored before the log closed.
        let send = move |key: &'static str, blocking: [bool; 3]| {
            let append = |is_blocking| {
                let batch = Batch::one(Partition::new(0), Record::new(key, "x"));
                match is_blocking {
                    true => appender
                        .append_with(batch, OnDrop::Discard, |parker| handle.write_or_wake(parker)),
                    false => appender.append(batch),
                }
            };
            let outcomes = blocking.map(append).into_iter().flat_map(block_on);
            let sequences = outcomes.filter_map(|outcome| match outcome {
                Outcome::Stored(receipt) => receipt.sequence.map(|sequence| sequence.get()),
                Outcome::Refused(..) => None,
                other => panic!("{other:?}"),
            });
            sequences.collect::<Vec<_>>()
        };
        let other = send.clone();
        let other = thread::spawn(move || other("a", [true, false, true]));
        assert_eq!(send("b", [false, true, true]), [0, 1, 2]);
        closing.close();
        assert!([0, 1, 2].starts_with(&other.join().unwrap()));
        writer.join().unwrap();
    });
}
