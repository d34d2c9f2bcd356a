//! Shuttle tests for the send queue, with senders and the log on separate threads.

use std::sync::Arc;

use futures::future::join_all;
use shuttle::future::block_on;
use shuttle::thread::{self, JoinHandle};

use super::queue::{Caller, SendQueue};
use super::sending::Sending;
use crate::interleavings::{Quiet, explore};
use crate::log::{Batch, Log};
use crate::signal::Seen;
use crate::types::{Partition, Record};

/// Sends a record that counts as `bytes`. The tests bound the queue at 20 bytes.
fn send(
    queue: &Arc<SendQueue>,
    log: &Arc<Quiet>,
    sender: usize,
    number: u8,
    bytes: u64,
) -> Sending {
    let record = Record::new(["a", "b"][sender], vec![number]);
    let log: Arc<dyn Log> = Arc::<Quiet>::clone(log);
    Sending::new(queue.submit(&log, Batch::one(Partition::new(0), record), bytes, Caller::Async))
}

/// The numbers of each sender, in the order in which the log got them.
type Numbers = [Vec<u8>; 2];

/// Receives batches until `enough` is true. Drops each permit at once, or at the end if `holds` is
/// set.
fn log_thread(log: &Arc<Quiet>, holds: bool, enough: fn(&Numbers) -> bool) -> JoinHandle<Numbers> {
    let log = Arc::clone(log);
    thread::spawn(move || {
        let (mut numbers, mut held) = (Numbers::default(), Vec::new());
        let mut seen = Seen::default();
        while !enough(&numbers) {
            let batch = block_on(async {
                loop {
                    let first = log.taken.lock().unwrap().pop_front();
                    if let Some(batch) = first {
                        break batch;
                    }
                    log.appended.changed(&mut seen).await;
                }
            });
            let (_, record) = batch.records.iter().next().unwrap();
            let sender = usize::from(record.key().unwrap().as_str() == Some("b"));
            numbers[sender].push(record.payload().unwrap()[0]);
            if holds {
                held.push(batch);
            }
        }
        numbers
    })
}

/// The first send takes all the capacity. The others fit together once it is freed, and could then
/// be reordered. A second thread cancels a send meanwhile, which also dispatches the queue. A send
/// that is never dispatched shows as a deadlock.
#[test]
fn sends_keep_the_order_of_their_thread_whoever_makes_room_for_them() {
    explore(5_000, || {
        let log = Quiet::new();
        let queue = SendQueue::new(20, crate::AbsentKey::Reject);
        let takes = log_thread(&log, false, |[first, _]| first.len() == 4);
        let gives_up = {
            let (queue, log) = (Arc::clone(&queue), Arc::clone(&log));
            thread::spawn(move || drop(send(&queue, &log, 1, 0, 5)))
        };
        let sends = [20, 5, 5, 5].into_iter().zip(0..);
        let sends: Vec<_> =
            sends.map(|(bytes, number)| send(&queue, &log, 0, number, bytes)).collect();
        block_on(join_all(sends));
        gives_up.join().unwrap();
        let [numbers, _] = takes.join().unwrap();
        assert_eq!(numbers, [0, 1, 2, 3]);
        // The cancelled send may have reached the log first.
        let rest = std::mem::take(&mut *log.taken.lock().unwrap());
        drop(rest);
        block_on(queue.idle());
    });
}

/// The second of three sends does not fit beside the first, which stays in flight. The third fits,
/// and must be dispatched once the second is dropped.
#[test]
fn a_send_that_is_given_up_lets_those_behind_it_go() {
    explore(5_000, || {
        let log = Quiet::new();
        let queue = SendQueue::new(20, crate::AbsentKey::Reject);
        let sends = (
            send(&queue, &log, 0, 0, 10),
            send(&queue, &log, 0, 1, 20),
            send(&queue, &log, 0, 2, 10),
        );
        let takes = log_thread(&log, true, |[first, _]| first.len() == 2);
        let drops = thread::spawn(move || drop(sends.1));
        block_on(sends.0).unwrap_err();
        block_on(sends.2).unwrap_err();
        drops.join().unwrap();
        block_on(queue.idle());
        let [numbers, _] = takes.join().unwrap();
        assert_eq!(numbers, [0, 2]);
    });
}
