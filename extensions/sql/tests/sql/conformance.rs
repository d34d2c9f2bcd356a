//! The conformance suites run a backend that needs tokio: its calls query a sqlx pool, and its data is in memory.

use std::sync::{Arc, LazyLock};

use procession_conformance::{
    LogFactory, LogSetup, MembershipFactory, StoreFactory, log_suite, membership_suite, store_suite,
};
use procession_core::{
    Appending, BoxFuture, ConsumerBuilder, Error, LocalMembership, Log, Offset, OffsetStore,
    Partition,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::hooked::{Call, Hooked, Shared};
use sqlx::SqlitePool;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};

mod multi_thread {
    use super::*;

    static TOKIO: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

    log_suite!(OnPool::connect().await, block_on = |check| TOKIO.block_on(check));
    store_suite!(OnPool::connect().await, block_on = |check| TOKIO.block_on(check));
    membership_suite!(OnPool::connect().await, block_on = |check| TOKIO.block_on(check));
}

mod current_thread {
    use super::*;

    fn run(check: impl Future<Output = ()>) {
        static TOKIO: LazyLock<Runtime> =
            LazyLock::new(|| Builder::new_current_thread().enable_all().build().unwrap());
        TOKIO.block_on(check);
    }

    log_suite!(OnPool::connect().await, block_on = run);
    store_suite!(OnPool::connect().await, block_on = run);
    membership_suite!(OnPool::connect().await, block_on = run,);
}

#[test]
#[should_panic = "Tokio"]
fn the_backend_does_not_work_outside_tokio() {
    let runtime = Runtime::new().unwrap();
    let factory = runtime.block_on(OnPool::connect());
    futures::executor::block_on(procession_conformance::store::a_new_key_needs_a_start(&factory));
}

type Reply<'a, T> = BoxFuture<'a, Result<T, Error>>;

struct OnPool {
    pool: SqlitePool,
    store: MemoryStore,
    membership: LocalMembership,
}

impl OnPool {
    async fn connect() -> Self {
        let pool = SqlitePool::connect("sqlite::memory:").await.unwrap();
        Self { pool, store: MemoryStore::new(), membership: LocalMembership::new() }
    }

    fn with_queries<T: Shared>(&self, inner: T) -> Hooked<T> {
        let calls = [Call::Read, Call::Ends, Call::Claim, Call::Commit, Call::List];
        calls.into_iter().fold(Hooked::new(inner), |hooked, call| {
            let pool = self.pool.clone();
            hooked.before(call, async move || {
                sqlx::query("SELECT 1").execute(&pool).await.unwrap();
                Ok(())
            })
        })
    }
}

impl LogFactory for OnPool {
    fn create(&self, setup: LogSetup) -> Reply<'_, Arc<dyn Log>> {
        let builder = MemoryLog::builder().partitions(setup.partitions);
        let memory = builder.record_bytes_max(setup.record_bytes_max).build().unwrap();
        let (pool, (writer, mut jobs)) = (self.pool.clone(), mpsc::unbounded_channel());
        let log = self.with_queries(memory.clone()).on_append(move |_, batch| {
            assert!(Handle::try_current().is_ok(), "`append` is called on the runtime");
            let (reply, outcomes) = oneshot::channel();
            writer.send((batch, reply)).unwrap();
            Appending::from_future(async { outcomes.await.unwrap() })
        });
        tokio::spawn(async move {
            while let Some((batch, reply)) = jobs.recv().await {
                sqlx::query("SELECT 1").execute(&pool).await.unwrap();
                _ = reply.send(memory.append(batch).await);
            }
        });
        Box::pin(async { Ok(Arc::new(log) as _) })
    }

    fn reopen(&self, _: Arc<dyn Log>) -> Option<Reply<'_, Arc<dyn Log>>> {
        None
    }

    fn trim(&self, _: &Arc<dyn Log>, _: Partition, _: Offset) -> Option<Reply<'_, ()>> {
        None
    }
}

impl StoreFactory for OnPool {
    fn create(&self) -> Reply<'_, Arc<dyn OffsetStore>> {
        Box::pin(async { Ok(Arc::new(self.with_queries(self.store.clone())) as _) })
    }

    fn reopen(&self, _: Arc<dyn OffsetStore>) -> Option<Reply<'_, Arc<dyn OffsetStore>>> {
        Some(StoreFactory::create(self))
    }
}

impl MembershipFactory for OnPool {
    fn create(&self, setup: LogSetup) -> Reply<'_, Arc<dyn Log>> {
        LogFactory::create(self, setup)
    }

    fn subscribe<'a>(&'a self, log: &'a Arc<dyn Log>, name: &'a str) -> Reply<'a, ConsumerBuilder> {
        let builder =
            ConsumerBuilder::new(name, Arc::clone(log), self.with_queries(self.store.clone()));
        Box::pin(async { Ok(builder.membership(self.membership.clone())) })
    }
}
