//! A custom log backend that stores one line of text per record. It passes the conformance suite
//! (`cargo test --example custom_backend`), so producers and consumers work on it unchanged.
//!
//! `cargo run --example custom_backend`

mod line;
mod lines_log;

use std::path::Path;

use procession::backend::BackendParts;
use procession::{BoxError, ConsumerBuilder, Error, Failure, Producer, Record};
use procession_memory::MemoryStore;

use lines_log::LinesLog;

fn main() -> Result<(), BoxError> {
    let parent = tempfile::tempdir()?;
    let log = open(&parent.path().join("devices"), 2)?;
    futures::executor::block_on(async {
        let producer = Producer::new(log.clone());
        for (device, state) in [("pump-1", "on"), ("pump-2", "?"), ("pump-1", "off")] {
            producer.send(Record::new(device, state)).await?;
        }
        let builder = subscribe_for_production(&log, parent.path(), "dashboard").await?;
        let run = builder.until_end().run(|turn| async move {
            if turn.payload() == b"?" {
                return Err(Failure::permanent("unknown state"));
            }
            println!("{:?} is {}", turn.key(), String::from_utf8_lossy(turn.payload()));
            Ok(())
        });
        println!("parked {} record", run.await?.records_parked);
        Ok(())
    })
}

/// The production call of this backend: a key that keeps failing is parked in a log beside the source.
async fn subscribe_for_production(
    log: &LinesLog,
    parent: &Path,
    name: &str,
) -> Result<ConsumerBuilder, Error> {
    let folder = parent.to_owned();
    let parts = BackendParts::new()
        .server("folder", move |log| Path::new(&log.info().name).starts_with(&folder));
    // A service needs a durable store, such as that of the example `sqlite_store`.
    let builder = ConsumerBuilder::new(name, log.clone(), MemoryStore::new()).backend(parts);
    let parked = open(&parent.join(builder.park_log_name()), 1)?;
    builder.for_production(parked).await
}

fn open(folder: &Path, partitions: u32) -> Result<LinesLog, Error> {
    LinesLog::open(folder, partitions, 1 << 20)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use procession::{
        BoxError, BoxFuture, Error, Failure, Log, Offset, Partition, Producer, Record,
    };
    use procession_conformance::{LogFactory, LogSetup, log_suite};
    use tempfile::TempDir;

    use super::LinesLog;

    struct Folders {
        folder: TempDir,
    }

    impl Folders {
        fn new() -> Self {
            Self { folder: tempfile::tempdir().expect("a temporary folder") }
        }

        fn open(&self, setup: LogSetup) -> Result<Arc<dyn Log>, Error> {
            let log = LinesLog::open(self.folder.path(), setup.partitions, setup.record_bytes_max);
            Ok(Arc::new(log?))
        }
    }

    impl LogFactory for Folders {
        fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
            Box::pin(async move { self.open(setup) })
        }

        fn reopen(&self, log: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>> {
            let info = log.info();
            let mut setup = LogSetup::default();
            setup.partitions = info.partitions.get();
            setup.record_bytes_max = info.record_bytes_max;
            drop(log);
            Some(Box::pin(async move { self.open(setup) }))
        }

        fn trim(
            &self,
            _: &Arc<dyn Log>,
            _: Partition,
            _: Offset,
        ) -> Option<BoxFuture<'_, Result<(), Error>>> {
            None // It keeps everything.
        }
    }

    log_suite!(Folders::new());

    #[test]
    fn the_production_call_parks_a_failing_key_and_refuses_a_log_of_other_records() {
        let parent = tempfile::tempdir().expect("a temporary folder");
        let run = async {
            let log = super::open(&parent.path().join("devices"), 2)?;
            Producer::new(log.clone()).send(Record::new("pump-1", "on")).await?;
            let builder = super::subscribe_for_production(&log, parent.path(), "alarms").await?;
            let failing = builder.until_end().run(async |_| Err(Failure::permanent("bad")));
            assert_eq!(failing.await?.records_parked, 1);

            let taken = super::open(&parent.path().join("audit-parked"), 1)?;
            Producer::new(taken).send(Record::new("pump-1", "on")).await?;
            let refusal = super::subscribe_for_production(&log, parent.path(), "audit").await.err();
            assert!(refusal.is_some_and(|error| error.to_string().contains("other records")));
            Ok::<_, BoxError>(())
        };
        futures::executor::block_on(run).expect("the logs work");
    }
}
