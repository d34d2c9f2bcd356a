//! A log whose reads fail, are late, or return only a few records.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{
    Appending, Batch, Budget, Chunk, Error, ErrorKind, Log, LogInfo, Offset, Position, Version,
    Want,
};
use procession_file::FileLog;

use crate::plan::ReadPlan;
use crate::world::World;

/// The log as a consumer reads it. Short and late reads spread a catch-up over many scheduler steps.
pub(crate) struct UnreliableReads {
    pub(crate) inner: FileLog,
    pub(crate) plan: ReadPlan,
    pub(crate) world: Arc<World>,
}

impl UnreliableReads {
    fn happens(&self, per_thousand: u32) -> bool {
        !self.world.is_calm() && self.world.random().u32(..1000) < per_thousand
    }
}

#[async_trait]
impl Log for UnreliableReads {
    fn info(&self) -> Arc<LogInfo> {
        self.inner.info()
    }

    fn append(&self, batch: Batch) -> Appending {
        self.inner.append(batch)
    }

    async fn read(&self, wants: &[Want], mut max: Budget) -> Result<Vec<Chunk>, Error> {
        if self.happens(self.plan.fails) {
            self.world.counters.count(|c| c.read_errors += 1);
            return Err(Error::new(ErrorKind::Unavailable, "read").with_hint("simulated"));
        }
        if self.happens(self.plan.short) {
            max.records = max.records.min(self.world.random().u64(1..8));
        }
        let chunks = self.inner.read(wants, max).await?;
        if self.happens(self.plan.late) {
            let ms = self.world.random().u64(1..150);
            self.world.clock.sleep(Duration::from_millis(ms)).await;
        }
        Ok(chunks)
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.inner.ends(at).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.inner.changed(seen).await
    }
}
