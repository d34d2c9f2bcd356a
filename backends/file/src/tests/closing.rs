//! The folder is somebody else's only once everything of the log has ended.

use std::sync::{Arc, Barrier, Mutex, mpsc};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::*;

use super::support::*;
use crate::FileLog;
use crate::disk::MemoryDisk;

/// Does this with the thread that gives a permit back.
struct ReturnedBytes<F>(Mutex<Option<F>>);

impl<F: FnOnce() + Send> Credit for ReturnedBytes<F> {
    fn give_back(&self, _: u64) {
        let does = self.0.lock().unwrap().take().unwrap();
        does();
    }
}

/// Appends a record, and does this with the writer's thread once it is written.
fn append_and_then(log: &FileLog, then: impl FnOnce() + Send + 'static) -> Appending {
    let mut batch = Batch::one(Partition::new(0), record("a", "1"));
    batch.permit = Some(Permit::new(Arc::new(ReturnedBytes(Mutex::new(Some(then)))), 1));
    log.append(batch)
}

fn is_locked(disk: &MemoryDisk) -> bool {
    options(disk).open_blocking().is_err_and(|error| error.kind() == ErrorKind::Locked)
}

/// Goal: a second close waits as the first one does, and neither frees the folder of a log that still
/// writes. Method: a permit that holds the writer up; the first close is given up, the second must
/// not come back before the writer does.
#[test]
fn whoever_closes_a_log_again_waits_until_it_writes_no_more() {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    let (goes_on, held_up) = mpsc::channel::<()>();
    let sent = append_and_then(&log, move || {
        // Until the other end goes.
        let _ = held_up.recv();
    });
    assert!(matches!(block_on(sent).as_slice(), [Outcome::Stored(_)]));
    assert!(log.clone().close().now_or_never().is_none());
    let (closed, is_closed) = mpsc::channel();
    let closing = log.close();
    let waits = thread::spawn(move || closed.send(block_on(closing)));
    let early = is_closed.recv_timeout(Duration::from_millis(50));
    assert!(early.is_err(), "it came back while the writer was at work");
    assert!(is_locked(&disk));
    drop(goes_on);
    is_closed.recv_timeout(Duration::from_secs(60)).unwrap().unwrap();
    waits.join().unwrap().unwrap();
    assert!(open(&disk).recovery().clean);
}

/// Goal: the same where nobody closes the log, but its last handle goes with a permit on the
/// writer's own thread. Method: that thread itself tries to open the log again, with a record behind
/// it that is not written yet.
#[test]
fn a_log_whose_last_handle_goes_on_its_own_thread_keeps_its_folder_until_it_has_written() {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    let (last, is_last) = mpsc::channel::<FileLog>();
    let (told, locked) = mpsc::channel();
    let first = append_and_then(&log, move || {
        drop(is_last.recv().unwrap());
        told.send(is_locked(&disk)).unwrap();
    });
    assert!(matches!(block_on(first).as_slice(), [Outcome::Stored(_)]));
    let behind = log.append(Batch::one(Partition::new(0), record("a", "2")));
    last.send(log).unwrap();
    assert!(locked.recv_timeout(Duration::from_secs(60)).unwrap(), "it was free too early");
    assert!(matches!(block_on(behind).as_slice(), [Outcome::Stored(_)]));
}

/// The waker of a flush runs on the writer's thread, while that thread returns a permit to the producer.
#[test]
fn the_writer_holds_no_handle_of_the_log_after_it_has_answered_a_send() {
    struct Pause(Barrier);
    impl Wake for Pause {
        fn wake(self: Arc<Self>) {
            self.0.wait();
            self.0.wait();
        }
    }
    let log = Arc::new(open(&MemoryDisk::new()));
    let (resume, paused) = mpsc::channel::<()>();
    block_on(append_and_then(&log, move || _ = paused.recv()));
    let producer = Producer::builder(Arc::clone(&log)).build();
    let sending = producer.send(record("a", "2"));
    let (mut flush, pause) = (Box::pin(producer.flush()), Arc::new(Pause(Barrier::new(2))));
    let waker = Waker::from(Arc::clone(&pause));
    assert!(flush.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
    drop(resume);
    block_on(sending).unwrap();
    pause.0.wait();
    drop((flush, producer));
    let handles = Arc::strong_count(&log);
    pause.0.wait();
    assert_eq!(handles, 1);
}
