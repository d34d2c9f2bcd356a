//! Replays of a resized log, in which retention has left parked records as the only copies.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use procession::backend::{Barrier, Resize};
use procession::producer::router;
use procession::{
    Appending, Batch, Budget, Chunk, Class, ConsumerBuilder, Error, Failure, Letters, Log, LogInfo,
    Offset, Partition, Policy, Position, SeekTo, Turn, Version, Want, Warning,
};
use procession_memory::MemoryLog;

use crate::shop::ms;
use crate::support::{Virtual, fill};

const NEW: Partition = Partition::new(1);
/// So many keys that the successors of parked records are parked too.
const KEYS: usize = 40;

/// Once `has_gap` is set, the new partition has lost its records but keeps its earliest offset.
#[derive(Clone)]
struct Source {
    log: MemoryLog,
    has_gap: Arc<AtomicBool>,
}

#[async_trait]
impl Log for Source {
    fn info(&self) -> Arc<LogInfo> {
        self.log.info()
    }

    fn append(&self, batch: Batch) -> Appending {
        self.log.append(batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let mut chunks = self.log.read(wants, max).await?;
        for chunk in &mut chunks {
            if chunk.partition == NEW && self.has_gap.load(Ordering::SeqCst) {
                chunk.records.clear();
            }
        }
        Ok(chunks)
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.log.ends(at).await
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        self.log.resizes().await
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        self.log.barriers(chunk).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.log.changed(seen).await
    }
}

/// Each key has `old` in partition 0, and `new` in partition 1.
struct Moved {
    world: Virtual,
    source: Source,
    parked: MemoryLog,
    waits: Arc<AtomicBool>,
}

impl Moved {
    /// Parks the records from `bad` on, deletes the source of `new`, seeks to the start and requests a redrive.
    fn replayed(bad: &str, leaves_gap: bool) -> Self {
        let last = router("last", |_, partitions| partitions.get() - 1);
        let log = MemoryLog::builder().partitions(1).router(last).build().unwrap();
        let source = Source { log: log.clone(), has_gap: Arc::default() };
        let (world, parked) = (Virtual::new(), MemoryLog::new(1));
        let moved = Self { world, source, parked, waits: Arc::default() };
        let send = |payload: &str| {
            let records: Vec<_> =
                (0..KEYS).map(|it| (it.to_string(), payload.to_owned())).collect();
            moved.world.block_on(fill(log.clone(), records));
            moved.run(bad, "");
        };
        send("old");
        moved.world.block_on(log.resize(2)).unwrap();
        send("new");
        if leaves_gap {
            moved.source.has_gap.store(true, Ordering::SeqCst);
        } else {
            log.trim(NEW, Offset::new(KEYS as u64)).unwrap();
        }
        moved.world.block_on(log.offsets("test").seek(SeekTo::Earliest).execute()).unwrap();
        let count = moved.world.block_on(Letters::new(moved.parked.clone()).redrive_all()).unwrap();
        assert_eq!(count, KEYS as u64 * if bad == "old" { 2 } else { 1 });
        moved.waits.store(false, Ordering::SeqCst);
        moved
    }

    /// Parks the payload `bad`, blocks at `corrupt`, and returns the handled payloads of one key.
    fn run(&self, bad: &str, corrupt: &str) -> Vec<String> {
        let (done, waits) = (Mutex::new(Vec::new()), Arc::clone(&self.waits));
        let builder = ConsumerBuilder::new("test", self.source.clone(), self.source.log.store())
            .runtime(self.world.clone())
            .workers(1)
            .on_exhausted(Policy::park(self.parked.clone()))
            .on_exhausted_of(Class::Corrupt, Policy::Block)
            .on_warning(move |warning| {
                waits.fetch_or(matches!(warning, Warning::BarrierWaits { .. }), Ordering::SeqCst);
            });
        let handler = async |turn: Turn| {
            let payload = String::from_utf8_lossy(turn.payload()).into_owned();
            if payload == bad {
                return Err(Failure::permanent("rejected"));
            }
            if payload == corrupt {
                return Err(Failure::corrupt("blocked"));
            }
            self.world.sleep(ms(if payload == "old" { 3_000 } else { 0 })).await;
            if *turn.group().unwrap() == "7" {
                done.lock().unwrap().push(payload);
            }
            Ok(())
        };
        self.world.block_on(builder.until_end().run_local(handler)).unwrap();
        done.into_inner().unwrap()
    }
}

#[test]
fn a_redrive_waits_for_the_replay_of_letters_from_before_a_resize() {
    for leaves_gap in [true, false] {
        assert_eq!(Moved::replayed("old", leaves_gap).run("", ""), ["old", "new"]);
    }
}

#[test]
fn a_redrive_waits_for_the_replay_of_finished_records_from_before_a_resize() {
    for leaves_gap in [true, false] {
        assert_eq!(Moved::replayed("new", leaves_gap).run("", ""), ["old", "new"]);
    }
}

#[test]
fn a_redrive_behind_a_blocked_replay_is_reported_and_continues_after_it() {
    for bad in ["old", "new"] {
        let moved = Moved::replayed(bad, false);
        assert_eq!(moved.run("", "old"), [""; 0]);
        assert!(moved.waits.load(Ordering::SeqCst));
        assert_eq!(moved.run("", ""), ["old", "new"]);
    }
}
