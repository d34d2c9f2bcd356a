//! The index of dead letters is small, and its size is reported.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join;
use procession::{Budget, ConsumerBuilder, Failure, Policy, Warning};
use procession_memory::{MemoryLog, MemoryStore};

use crate::support::counting::BYTES;
use crate::support::{Virtual, fill};

/// A subscription with one record for each key. Every record becomes a dead letter.
struct Failing {
    world: Virtual,
    log: MemoryLog,
    dead: MemoryLog,
    store: MemoryStore,
}

impl Failing {
    fn new(keys: usize, key_bytes: usize) -> Self {
        let (world, log) = (Virtual::new(), MemoryLog::new(1));
        let record = |n| (format!("{n:08}") + &"k".repeat(key_bytes - 8), String::new());
        world.block_on(fill(log.clone(), (0..keys).map(record)));
        Self { world, log, dead: MemoryLog::new(1), store: MemoryStore::new() }
    }

    fn builder(&self) -> ConsumerBuilder {
        ConsumerBuilder::new("test", self.log.clone(), self.store.clone())
            .runtime(self.world.clone())
            .on_exhausted(Policy::dead_letter(self.dead.clone()))
    }

    /// Runs until it is idle. Returns the growth of the heap by then, and the status's estimate for the index.
    fn run(&self, builder: ConsumerBuilder) -> (u64, u64) {
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        BYTES.set((0, 0));
        let run = consumer.run_local(async |_| Err::<(), _>(Failure::permanent("invalid")));
        let measure = async {
            self.world.sleep(Duration::from_secs(5)).await;
            let (heap, _) = BYTES.get();
            let usage = handle.status().await.usage;
            handle.request_shutdown();
            (heap as u64, usage.dead_letter_index_bytes)
        };
        let (summary, figures) = self.world.block_on(join(run, measure));
        summary.unwrap();
        figures
    }
}

#[test]
fn a_key_with_one_dead_letter_takes_at_most_250_bytes() {
    const KEYS: u64 = 4_000;
    let failing = Failing::new(KEYS as usize, 36);
    failing.run(failing.builder());
    // A restart adds nothing to the logs, which are on the heap too.
    let (heap, estimate) = failing.run(failing.builder());
    let figures = format!("{} bytes per key, estimated as {}", heap / KEYS, estimate / KEYS);
    println!("{figures}");
    assert!(heap <= 250 * KEYS, "{figures}");
    assert!(heap.abs_diff(estimate) <= heap / 5, "{figures}");
}

#[test]
fn an_index_that_is_larger_than_the_budget_is_reported() {
    // The last key takes it beyond 16 MiB.
    let failing = Failing::new(279, 60_000);
    let reported = Arc::new(Mutex::new(Vec::new()));
    let sizes = Arc::clone(&reported);
    let builder =
        failing.builder().budget(Budget::new(1_000, 8 << 20)).on_warning(move |warning| {
            if let Warning::DeadLetterIndexLarge { records, bytes, .. } = warning {
                sizes.lock().unwrap().push((*records, *bytes));
            }
        });
    let (_, estimate) = failing.run(builder);
    assert_eq!(*reported.lock().unwrap(), [(279, estimate)]);
}
