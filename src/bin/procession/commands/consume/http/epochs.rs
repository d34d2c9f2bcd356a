//! Keeps fencing tokens rising after the progress was restored or deleted, which takes the stored epochs back.

use std::time::SystemTime;

use async_trait::async_trait;
use procession::{Epoch, Error, Fence, Key, Timestamp};

/// Makes the epoch of each claim at least the time at which the process started, in milliseconds.
pub(crate) struct ClockFence(Epoch);

impl ClockFence {
    pub(crate) fn new() -> Self {
        let millis = Timestamp::from(SystemTime::now()).as_millis();
        Self(u64::try_from(millis).ok().and_then(Epoch::new).unwrap_or(Epoch::FIRST))
    }
}

#[async_trait]
impl Fence for ClockFence {
    async fn raise(&self, _: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        Ok(epoch.max(self.0))
    }

    fn rejects(&self) -> bool {
        false
    }
}
