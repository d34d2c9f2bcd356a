//! Producers: what is to be sent, and what became of it.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use procession_core::{ErrorKind, Producer, Record, Timestamp};
use procession_file::FileLog;

use crate::ledger::payload_of;
use crate::plan::Plan;
use crate::world::World;

/// The records that are still to be sent, by producer. It survives crashes, as a table would.
pub(crate) struct Outbox(Mutex<Vec<VecDeque<Row>>>);

#[derive(Clone, Copy)]
struct Row {
    number: u32,
    group: u32,
}

/// How long a producer waits before it sends again what a full disk handed back.
const FULL_PAUSE: Duration = Duration::from_millis(50);

impl Outbox {
    /// Records over groups as in the field: a few have most of them. A group has one producer.
    pub(crate) fn new(plan: &Plan) -> Self {
        let mut random = fastrand::Rng::with_seed(plan.seed ^ 3);
        let mut rows = vec![VecDeque::new(); plan.producers.max(1) as usize];
        for number in 0..plan.records {
            // The nth group about 1/n as often as the first.
            let share = f64::from(plan.groups.max(1)).powf(random.f64());
            let group = (share as u32 - 1).min(plan.groups.max(1) - 1);
            rows[(group % plan.producers.max(1)) as usize].push_back(Row { number, group });
        }
        Self(Mutex::new(rows))
    }

    /// Whether everything was sent, and nobody waits to hear of it.
    pub(crate) fn is_empty(&self, producer: usize) -> bool {
        self.lock()[producer].is_empty()
    }

    fn take(&self, producer: usize) -> Option<Row> {
        self.lock()[producer].pop_front()
    }

    fn put_back(&self, producer: usize, row: Row) {
        self.lock()[producer].push_front(row);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<VecDeque<Row>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends what is left, a few records at a time.
pub(crate) async fn send_all(world: Arc<World>, log: FileLog, index: usize) {
    let _sends = Sends::begin(&world);
    let producer = Producer::builder(log.clone()).observer(world.recorder.clone()).build();
    loop {
        let burst = world.random().u32(1..9);
        let mut sent = Vec::new();
        for _ in 0..burst {
            let Some(row) = world.outbox.take(index) else { break };
            sent.push((row, producer.send(record(&world, row))));
        }
        if sent.is_empty() {
            // Nothing is in flight: what it was given, it has given back.
            return producer.flush().await;
        }
        let mut refused = Vec::new();
        for (row, sending) in sent {
            match sending.await {
                Ok(receipt) => {
                    world.ledger.acknowledged(row.number, receipt.partition, receipt.offset);
                }
                Err(error) if error.record().is_some() => {
                    if error.kind() == ErrorKind::Full {
                        world.counters.count(|c| c.full_disk_refusals += 1);
                    }
                    if matches!(error.kind(), ErrorKind::Poisoned | ErrorKind::Closed) {
                        world.log_stopped();
                    }
                    refused.push(row);
                }
                Err(_) => {
                    world.counters.count(|c| c.unknown_sends += 1);
                    // Some send again what may be stored: a record of its own.
                    if world.plan.sends_again && world.random().bool() {
                        refused.push(row);
                    }
                }
            }
            world.mark();
        }
        let pause = if refused.is_empty() {
            Duration::from_millis(world.random().u64(..25 + world.plan.lag.send_pause_ms))
        } else {
            FULL_PAUSE
        };
        for row in refused.into_iter().rev() {
            world.outbox.put_back(index, row);
        }
        world.clock.sleep(pause).await;
    }
}

/// A producer that is not done yet.
struct Sends(Arc<World>);

impl Sends {
    fn begin(world: &Arc<World>) -> Self {
        world.senders.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(world))
    }
}

impl Drop for Sends {
    fn drop(&mut self) {
        self.0.senders.fetch_sub(1, Ordering::SeqCst);
    }
}

fn record(world: &World, row: Row) -> Record {
    let group = format!("g{}", row.group);
    // The same whenever it is sent.
    let mut size = fastrand::Rng::with_seed(world.plan.seed ^ u64::from(row.number) << 32);
    let bytes = size.usize(..world.plan.log.payload_bytes + 1);
    let at = Timestamp::from_millis(world.clock.elapsed().as_millis() as i64);
    let payload = world.work_payload(row.number, &group);
    let payload = payload.unwrap_or_else(|| payload_of(row.number, bytes));
    world.ledger.sent(row.number, Record::new(group, payload).with_timestamp(at))
}
