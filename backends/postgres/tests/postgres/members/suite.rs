//! The membership suite, with a handle and a pool for each member.

use std::sync::Arc;

use procession_conformance::{LogSetup, MembershipFactory, membership_suite};
use procession_core::{BoxFuture, ConsumerBuilder, Error, Log, Offset, Partition};
use procession_postgres::PostgresLog;
use sqlx::PgPool;

use crate::support::{RUNTIME, database, execute, prepare_log};

/// Has the URL of a database.
struct Members(String);

impl Members {
    fn new() -> Self {
        // The caller may be inside another executor.
        Self(std::thread::spawn(|| RUNTIME.block_on(database()).url).join().unwrap())
    }
}

impl MembershipFactory for Members {
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
        let name = format!("log-{}", fastrand::u64(..));
        let options = PostgresLog::connect(&format!("{}?log={name}", self.0));
        Box::pin(async move {
            prepare_log(&self.0, &name, setup.partitions).await;
            Ok(Arc::new(options.partitions(setup.partitions).await?) as _)
        })
    }

    fn subscribe<'a>(
        &'a self,
        log: &'a Arc<dyn Log>,
        subscription: &'a str,
    ) -> BoxFuture<'a, Result<ConsumerBuilder, Error>> {
        let options = PostgresLog::connect(&format!("{}?log={}", self.0, log.info().name));
        Box::pin(async move { Ok(options.must_exist().await?.subscribe(subscription)) })
    }

    /// Retention drops only whole segments, so this moves the first segment's start by hand.
    fn trim<'a>(
        &'a self,
        _: &'a Arc<dyn Log>,
        partition: Partition,
        offset: Offset,
    ) -> Option<BoxFuture<'a, Result<(), Error>>> {
        let url = self.0.clone();
        let sql = format!("UPDATE procession_log_segments SET starts[{partition} + 1] = {offset}");
        let trim = async move { execute(&PgPool::connect(&url).await.unwrap(), &sql).await };
        Some(Box::pin(async {
            RUNTIME.spawn(trim).await.unwrap();
            Ok(())
        }))
    }
}

membership_suite!(
    #[ignore = "needs scripts/postgres"]
    Members::new()
);
