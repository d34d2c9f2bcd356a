//! Park and control logs that lose their newest records under a running consumer, as in an unclean leader election.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use procession::consumer::Control;
use procession::{
    Appending, Batch, Budget, Chunk, Error, ErrorKind, Letters, Log, LogInfo, Offset, Partition,
    Policy, Position, Record, SeekTo, Timestamp, Version, Want,
};
use procession_memory::MemoryLog;

use crate::shop::{Shop, beside, ms};
use crate::support::fill;

const ONLY: Partition = Partition::new(0);

#[derive(Clone)]
struct Truncatable {
    records: Arc<Mutex<MemoryLog>>,
    /// Has the identity, and a record for each append.
    changes: MemoryLog,
}

impl Truncatable {
    fn new() -> Self {
        Self { records: Arc::new(Mutex::new(MemoryLog::new(1))), changes: MemoryLog::new(1) }
    }

    fn current(&self) -> MemoryLog {
        self.records.lock().unwrap().clone()
    }

    /// Wakes no reader.
    async fn replace_last(&self, lost: usize, new: Vec<Record>) {
        let all = Want { partition: ONLY, from: Offset::ZERO, max: Budget::MAX };
        let old = self.read(&[all], Budget::MAX).await.unwrap().remove(0).records;
        let (kept, log) = (old[..old.len() - lost].iter(), MemoryLog::new(1));
        for record in kept.map(|it| it.record.clone()).chain(new) {
            log.append(Batch::one(ONLY, record)).await;
        }
        *self.records.lock().unwrap() = log;
    }

    fn wake_readers(&self) {
        drop(self.changes.append(Batch::one(ONLY, Record::new("change", ""))));
    }
}

#[async_trait]
impl Log for Truncatable {
    fn info(&self) -> Arc<LogInfo> {
        self.changes.info()
    }
    fn append(&self, batch: Batch) -> Appending {
        let appending = self.current().append(batch);
        self.wake_readers();
        appending
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        let mut chunks = self.current().read(wants, max).await?;
        for stored in chunks.iter_mut().flat_map(|chunk| &mut chunk.records) {
            stored.log_time = Timestamp::from_millis(0);
        }
        Ok(chunks)
    }
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.current().ends(at).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.changes.changed(seen).await
    }
}

#[test]
fn lost_letters_stop_the_consumer_whatever_takes_their_offsets_and_a_seek_replays_them() {
    // The records that others write into the gap, and those that the consumer parks next.
    for (others, own) in [(0, 0), (1, 0), (2, 0), (5, 0), (0, 1), (0, 2), (1, 1), (0, 5), (5, 2)] {
        let log = MemoryLog::new(1);
        let (shop, parked) =
            (Shop { store: log.store(), log, ..Shop::new(&["a:0"]) }, Truncatable::new());
        shop.send(0..4);
        let policy = || Policy::park(parked.clone());
        let consumer = shop.builder(policy()).build().unwrap();
        let (handle, handler) = (consumer.handle(), shop.clone());
        let election = async {
            shop.world.sleep(ms(5_000)).await;
            parked.replace_last(2, vec![Record::new("other", ""); others]).await;
            fill(shop.log.clone(), (4..4 + own).map(|n| ("a".to_owned(), n.to_string()))).await;
            shop.world.sleep(ms(100)).await;
            shop.fix_handler();
            Letters::new(parked.clone()).redrive("a").await.unwrap();
            shop.world.sleep(ms(5_000)).await;
            handle.request_shutdown();
        };
        let run = consumer.run(move |turn| handler.clone().handle(turn));
        let case = format!("{others} and {own}");
        let error =
            shop.world.block_on(async { futures::join!(run, election).0 }).expect_err(&case);
        assert!(error.to_string().contains("has lost its newest records"), "{case}: {error}");
        let error = shop.run(policy()).expect_err(&case);
        assert_eq!((error.kind(), shop.done_of("a").len()), (ErrorKind::Trimmed, 0), "{case}");

        shop.world
            .block_on(shop.log.offsets("test").seek(SeekTo::Offset(Offset::ZERO)).execute())
            .unwrap();
        shop.run_with(shop.builder(policy()).abandon_letters()).expect(&case);
        let all: Vec<_> = (0..4 + own).map(|n| n.to_string()).collect();
        assert_eq!(shop.done_of("a"), all, "{case}");
    }
}

#[test]
fn a_pause_takes_effect_at_an_offset_that_the_control_log_has_used_before() {
    let (shop, controls) = (Shop::new(&[]), Truncatable::new());
    let builder = shop.builder(Policy::Stop).controls(controls.clone());
    beside(&shop, builder, async |shop, handle| {
        handle.store_control(Control::PauseGroup("a".into())).await.unwrap();
        let first = Want { partition: ONLY, from: Offset::ZERO, max: Budget::MAX };
        let pause = controls.read(&[first], Budget::MAX).await.unwrap().remove(0).records.remove(0);
        handle.store_control(Control::ResumeGroup("a".into())).await.unwrap();
        shop.world.sleep(ms(5_000)).await;
        assert_eq!(shop.done_of("a").len(), 3);
        controls.replace_last(1, vec![pause.record]).await;
        controls.wake_readers();
        shop.world.sleep(ms(1_000)).await;
        fill(shop.log.clone(), ["a", "b"].map(|key| (key.to_owned(), "3".to_owned()))).await;
        shop.world.sleep(ms(1_000)).await;
        assert_eq!((shop.done_of("a").len(), shop.done_of("b").len()), (3, 4));
        handle.request_shutdown();
    });
}
