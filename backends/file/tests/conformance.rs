//! The file log and its progress store pass the whole public suite.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures::executor::block_on;
use procession_conformance::{LogFactory, LogSetup, StoreFactory, log, log_suite, store_suite};
use procession_core::{
    Batch, BoxFuture, Epoch, Error, Key, Log, Offset, OffsetStore, Outcome, Partition, Record,
    Timestamp,
};
use procession_file::FileLog;
use procession_file::disk::Clock;
use tempfile::TempDir;

struct Folder {
    parent: TempDir,
}

impl Folder {
    fn new() -> Self {
        Self { parent: tempfile::tempdir().expect("a temporary folder") }
    }

    async fn open(&self, setup: LogSetup) -> Result<FileLog, Error> {
        FileLog::open(self.parent.path().join("log"))
            .partitions(setup.partitions)
            .record_bytes_max(setup.record_bytes_max)
            .await
    }
}

impl LogFactory for Folder {
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
        Box::pin(async move { Ok(Arc::new(self.open(setup).await?) as Arc<dyn Log>) })
    }

    fn reopen(&self, log: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>> {
        let info = log.info();
        let mut setup = LogSetup::default();
        setup.partitions = info.partitions.get();
        setup.record_bytes_max = info.record_bytes_max;
        drop(log);
        Some(LogFactory::create(self, setup))
    }

    fn trim(
        &self,
        _: &Arc<dyn Log>,
        _: Partition,
        _: Offset,
    ) -> Option<BoxFuture<'_, Result<(), Error>>> {
        None // Twenty small records are one segment, which is never removed: see `Small`.
    }
}

impl StoreFactory for Folder {
    fn create(&self) -> BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>> {
        Box::pin(async move {
            Ok(Arc::new(self.open(LogSetup::default()).await?.store()) as Arc<dyn OffsetStore>)
        })
    }

    fn reopen(
        &self,
        store: Arc<dyn OffsetStore>,
    ) -> Option<BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>>> {
        drop(store);
        Some(StoreFactory::create(self))
    }
}

log_suite!(Folder::new());
store_suite!(Folder::new());

/// A log that is idle for 200 ms writes a mark, which takes room in its segment. With this clock it never does.
#[derive(Debug)]
struct NeverIdle;

impl Clock for NeverIdle {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn wall(&self) -> Timestamp {
        SystemTime::now().into()
    }
}

/// Logs of tiny segments, the first of which is nearly full: the check's records begin in it and go
/// on in the next.
#[derive(Default)]
struct Small {
    parents: Mutex<Vec<TempDir>>,
    last: Mutex<Option<FileLog>>,
    /// Leaves room for the producer of a shared handle.
    is_shared: bool,
}

impl LogFactory for Small {
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
        Box::pin(async move {
            let parent = tempfile::tempdir().expect("a temporary folder");
            let log = FileLog::open(parent.path().join("log"))
                .partitions(setup.partitions)
                .record_bytes_max(200)
                .round_bytes_max(400)
                .segment_bytes(8 << 10)
                .retain_bytes(0)
                .clock(Arc::new(NeverIdle))
                .await?;
            // 3,612 of 4,096 bytes: the check's first write and the closing mark fit, but no other mark.
            let filler = (usize::from(self.is_shared)..12)
                .map(|_| (Partition::new(2), Record::new("f", vec![b'x'; 164])));
            let outcomes = log.append(Batch::many(filler)).await;
            assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Stored(_))));
            // Retention runs by itself: somebody must keep the records until they are trimmed.
            let (uuid, partition) = (log.info().uuid, Partition::new(0));
            let key = Key { subscription: "keeps".into(), log: uuid, partition };
            log.store().claim(&key, Epoch::FIRST, Some(Offset::ZERO)).await?;
            self.parents.lock().expect("one thread").push(parent);
            *self.last.lock().expect("one thread") = Some(log.clone());
            Ok(Arc::new(log) as Arc<dyn Log>)
        })
    }

    fn reopen(&self, _: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>> {
        None
    }

    fn trim(
        &self,
        _: &Arc<dyn Log>,
        _: Partition,
        _: Offset,
    ) -> Option<BoxFuture<'_, Result<(), Error>>> {
        Some(Box::pin(async move {
            let log = self.last.lock().expect("one thread").clone().expect("it was created");
            log.remove_subscription("keeps").await?;
            log.trim().await.map(drop)
        }))
    }
}

#[test]
fn reading_below_the_earliest_of_a_trimmed_log_is_trimmed() {
    block_on(log::reading_below_the_earliest_is_trimmed(&Small::default()));
}

/// The same suite through the socket of a log that stays open.
#[cfg(unix)]
mod client {
    use procession_conformance::{MembershipFactory, membership_suite};
    use procession_core::ConsumerBuilder;

    use super::*;

    struct Connected {
        folder: Folder,
        primary: Mutex<Option<FileLog>>,
    }

    impl LogFactory for Connected {
        fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
            Box::pin(async move {
                let primary = self.folder.open(setup).await?;
                let client = FileLog::open(primary.path()).shared().await?;
                *self.primary.lock().expect("one thread") = Some(primary);
                Ok(Arc::new(client) as Arc<dyn Log>)
            })
        }

        fn reopen(&self, log: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>> {
            let (info, mut setup) = (log.info(), LogSetup::default());
            setup.partitions = info.partitions.get();
            setup.record_bytes_max = info.record_bytes_max;
            drop((log, self.primary.lock().expect("one thread").take()));
            Some(LogFactory::create(self, setup))
        }

        fn trim(
            &self,
            _: &Arc<dyn Log>,
            _: Partition,
            _: Offset,
        ) -> Option<BoxFuture<'_, Result<(), Error>>> {
            None
        }
    }

    log_suite!(Connected { folder: Folder::new(), primary: Mutex::default() });

    impl StoreFactory for Connected {
        fn create(&self) -> BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>> {
            Box::pin(async move {
                let primary = self.folder.open(LogSetup::default()).await?;
                let client = FileLog::open(primary.path()).shared().await?;
                *self.primary.lock().expect("one thread") = Some(primary);
                Ok(Arc::new(client.store()) as Arc<dyn OffsetStore>)
            })
        }

        /// A takeover.
        fn reopen(
            &self,
            store: Arc<dyn OffsetStore>,
        ) -> Option<BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>>> {
            drop(self.primary.lock().expect("one thread").take());
            Some(Box::pin(async move { Ok(store) }))
        }
    }

    store_suite!(Connected { folder: Folder::new(), primary: Mutex::default() });

    /// Each member has a shared handle of its own.
    #[derive(Default)]
    struct Members(Mutex<Vec<Folder>>);

    impl MembershipFactory for Members {
        fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
            Box::pin(async move {
                let folder = Folder::new();
                let primary = folder.open(setup).await?;
                self.0.lock().expect("one thread").push(folder);
                Ok(Arc::new(primary) as Arc<dyn Log>)
            })
        }

        fn subscribe<'a>(
            &'a self,
            log: &'a Arc<dyn Log>,
            subscription: &'a str,
        ) -> BoxFuture<'a, Result<ConsumerBuilder, Error>> {
            Box::pin(async move {
                Ok(FileLog::open(&log.info().name).shared().await?.subscribe(subscription))
            })
        }
    }

    membership_suite!(Members::default());

    struct SmallConnected(Small);

    impl LogFactory for SmallConnected {
        fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
            Box::pin(async move {
                let primary = self.0.create(setup).await?;
                Ok(Arc::new(FileLog::open(&primary.info().name).shared().await?) as Arc<dyn Log>)
            })
        }

        fn reopen(&self, _: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>> {
            None
        }

        fn trim(
            &self,
            log: &Arc<dyn Log>,
            partition: Partition,
            below: Offset,
        ) -> Option<BoxFuture<'_, Result<(), Error>>> {
            self.0.trim(log, partition, below)
        }
    }

    #[test]
    fn reading_below_the_earliest_of_a_trimmed_log_is_trimmed() {
        block_on(log::reading_below_the_earliest_is_trimmed(&SmallConnected(Small {
            is_shared: true,
            ..Small::default()
        })));
    }
}
