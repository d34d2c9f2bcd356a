//! Fences a consumer's outputs and dead letters, also through a user's wrapper around their log.
//!
//! The handle inside a wrapper cannot be replaced, and a `Batch` has no field for a fence. But `append` is synchronous,
//! so the thread carries the fence for the length of the call.

use std::any::Any;
use std::cell::RefCell;
use std::num::NonZeroU32;
use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, CleanupPolicy, Enlisted, Error, Growth, Log, LogInfo,
    LogUuid, Offset, OffsetStore, Partition, Position, Resize, Version, Want,
};

use crate::history::{Claims, Fence};

/// Any log that a consumer writes to. The fence applies to the appends that reach the schema of its progress.
pub(crate) struct Fenced {
    log: Arc<dyn Log>,
    caller: Arc<Caller>,
}

struct Caller {
    /// Names the database and the schema of the progress.
    home: String,
    claims: Arc<Claims>,
}

thread_local! {
    static CALLER: RefCell<Option<Arc<Caller>>> = const { RefCell::new(None) };
}

/// The fence of the consumer that is appending on this thread, if its progress is in `home`.
pub(crate) fn fence_of_caller(home: &str) -> Option<Fence> {
    let caller = CALLER.try_with(|it| it.borrow().clone()).ok()??;
    (caller.home == home).then(|| Fence::Claims(Arc::clone(&caller.claims)))
}

impl Fenced {
    pub(crate) fn new(log: Arc<dyn Log>, home: String, claims: Arc<Claims>) -> Self {
        Self { log, caller: Arc::new(Caller { home, claims }) }
    }

    fn enter(&self) -> Entered {
        Entered { previous: CALLER.replace(Some(Arc::clone(&self.caller))) }
    }
}

/// Removes the fence from the thread, also if a wrapper panics.
struct Entered {
    previous: Option<Arc<Caller>>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        CALLER.set(self.previous.take());
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Log for Fenced {
    fn append(&self, batch: Batch) -> Appending {
        let _entered = self.enter();
        self.log.append(batch)
    }
    fn append_blocking(&self, batch: Batch) -> Appending {
        let _entered = self.enter();
        self.log.append_blocking(batch)
    }
    fn info(&self) -> Arc<LogInfo> {
        self.log.info()
    }
    fn cleanup_policy(&self) -> CleanupPolicy {
        self.log.cleanup_policy()
    }
    fn as_any(&self) -> Option<&dyn Any> {
        self.log.as_any()
    }
    fn own_store(&self) -> Option<Arc<dyn OffsetStore>> {
        self.log.own_store()
    }
    fn uncommitted(&self) -> Option<Arc<dyn Log>> {
        self.log.uncommitted()
    }
    fn former_uuid(&self) -> Option<LogUuid> {
        self.log.former_uuid()
    }
    async fn pinned(&self) -> Result<Option<Arc<dyn Log>>, Error> {
        self.log.pinned().await
    }
    fn appends_without_gaps(&self) -> bool {
        self.log.appends_without_gaps()
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.log.read(wants, max).await
    }
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.log.ends(at).await
    }
    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        self.log.end(partition, at).await
    }
    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        self.log.enlist(name).await
    }
    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        self.log.resize(partitions).await
    }
    fn growth(&self) -> Growth {
        self.log.growth()
    }
    fn readable_partitions(&self) -> NonZeroU32 {
        self.log.readable_partitions()
    }
    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        self.log.resizes().await
    }
    fn has_barriers(&self, chunk: &Chunk) -> bool {
        self.log.has_barriers(chunk)
    }
    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        self.log.barriers(chunk).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.log.changed(seen).await
    }
}
