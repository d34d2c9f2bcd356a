//! The conformance suites, which poll their futures outside any runtime.

use std::sync::{Arc, OnceLock};

use procession_conformance::{LogFactory, LogSetup, StoreFactory};
use procession_core::{BoxFuture, Error, Log, Offset, OffsetStore, Partition};
use procession_postgres::PostgresLog;

use crate::support::{RUNTIME, database, execute, prepare_log};

/// Has the URL of the check's log, once that is created.
#[derive(Default)]
struct Factory(OnceLock<String>);

impl Factory {
    fn url(&self) -> String {
        // The caller is inside another executor.
        let create = || std::thread::spawn(|| RUNTIME.block_on(database()).url).join().unwrap();
        format!("{}?log=checked", self.0.get_or_init(create))
    }
}

impl LogFactory for Factory {
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
        let options = PostgresLog::connect(&self.url()).partitions(setup.partitions);
        let options = options.record_bytes_max(setup.record_bytes_max);
        Box::pin(async move {
            prepare_log(self.0.get().unwrap(), "checked", setup.partitions).await;
            Ok(Arc::new(options.await?) as _)
        })
    }

    fn reopen(&self, log: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>> {
        drop(log);
        Some(Box::pin(async { Ok(Arc::new(PostgresLog::connect(&self.url()).await?) as _) }))
    }

    /// Retention drops only whole segments, so this moves the first segment's start by hand.
    fn trim(
        &self,
        _: &Arc<dyn Log>,
        partition: Partition,
        offset: Offset,
    ) -> Option<BoxFuture<'_, Result<(), Error>>> {
        let url = self.0.get().unwrap().clone();
        let sql = format!("UPDATE procession_log_segments SET starts[{partition} + 1] = {offset}");
        let task = RUNTIME
            .spawn(async move { execute(&sqlx::PgPool::connect(&url).await.unwrap(), &sql).await });
        Some(Box::pin(async {
            task.await.unwrap();
            Ok(())
        }))
    }
}

impl StoreFactory for Factory {
    fn create(&self) -> BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>> {
        let options = PostgresLog::connect(&self.url());
        Box::pin(async {
            prepare_log(self.0.get().unwrap(), "checked", 8).await;
            Ok(Arc::new(options.await?.store()) as _)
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

procession_conformance::log_suite!(
    #[ignore = "needs scripts/postgres"]
    Factory::default()
);
procession_conformance::store_suite!(
    #[ignore = "needs scripts/postgres"]
    Factory::default()
);
