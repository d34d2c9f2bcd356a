//! The logs that a memory log opens by name.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use procession_core::{Error, Log};

use super::{MemoryLog, Shared};

/// By name. They last as long as a handle to any of them.
pub(super) struct Siblings(Mutex<HashMap<String, Arc<Shared>>>);

impl Siblings {
    pub(super) fn of(first: Arc<Shared>) -> Self {
        Self(Mutex::new(HashMap::from([(first.info.name.clone(), first)])))
    }
}

impl MemoryLog {
    /// Opens the log `name` beside this one, as `sibling` does on the other backends. A missing one is created with this
    /// log's partition count, clock and record size. It lasts as long as this log.
    ///
    /// # Cancel safety
    /// Cancel safe: it never waits.
    ///
    /// # Errors
    /// None.
    #[expect(clippy::unused_async, reason = "a test calls it as the service calls that of its log")]
    pub async fn sibling(&self, name: &str) -> Result<Self, Error> {
        // One store lets a subscription read several of them under `exactly_once`.
        Ok(self.open_sibling(name, self.info().partitions.get(), |new| {
            new.store = self.store();
            new.membership = self.membership();
        }))
    }

    /// `prepare` gets the log if it is created.
    pub(super) fn open_sibling(
        &self,
        name: &str,
        partitions: u32,
        prepare: impl FnOnce(&mut Shared),
    ) -> Self {
        let create = || {
            let clock = Arc::clone(&self.0.clock);
            let builder = Self::builder().name(name).partitions(partitions).clock(move || clock());
            let builder = builder.record_bytes_max(self.0.info.record_bytes_max);
            let mut new = builder.build_shared().expect("it has a partition");
            prepare(&mut new);
            Arc::new(new)
        };
        // An insertion cannot leave the map inconsistent.
        let mut logs = self.1.0.lock().unwrap_or_else(PoisonError::into_inner);
        Self(Arc::clone(logs.entry(name.to_owned()).or_insert_with(create)), Arc::clone(&self.1))
    }
}
