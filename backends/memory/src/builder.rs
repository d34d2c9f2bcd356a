//! Settings of a [`MemoryLog`].

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::SystemTime;

use procession_core::random_u64;
use procession_core::{
    Durability, Error, ErrorKind, LogInfo, LogUuid, Router, RoutingEpoch, SipRouter,
};

use crate::log::{Clock, MemoryLog, Shared};

/// Configures and creates a [`MemoryLog`].
///
/// ```
/// use procession_memory::MemoryLog;
/// let log = MemoryLog::builder().name("permits").partitions(4).capacity_bytes(1 << 20).build()?;
/// # Ok::<(), procession_core::Error>(())
/// ```
#[must_use = "a builder does nothing until `build`"]
pub struct MemoryLogBuilder {
    name: String,
    partitions: u32,
    router: Arc<dyn Router>,
    record_bytes_max: usize,
    capacity_bytes: u64,
    clock: Clock,
}

impl MemoryLog {
    /// Creates a log with this many partitions and the default settings.
    ///
    /// # Panics
    /// If `partitions` is zero.
    #[must_use]
    pub fn new(partitions: u32) -> Self {
        Self::builder().partitions(partitions).build().expect("a log needs at least one partition")
    }

    /// Returns a builder with the default settings.
    pub fn builder() -> MemoryLogBuilder {
        MemoryLogBuilder::default()
    }
}

impl Default for MemoryLogBuilder {
    fn default() -> Self {
        Self {
            name: "memory".to_owned(),
            partitions: 8,
            router: Arc::new(SipRouter::new(0)),
            record_bytes_max: 1 << 20,
            capacity_bytes: 1 << 30,
            clock: Arc::new(SystemTime::now),
        }
    }
}

impl MemoryLogBuilder {
    /// The name used in errors and logs; "memory" by default.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// The number of partitions; 8 by default.
    pub const fn partitions(mut self, partitions: u32) -> Self {
        self.partitions = partitions;
        self
    }

    /// Maps keys to partitions; [`SipRouter`] with seed 0 by default.
    pub fn router(mut self, router: impl Router + 'static) -> Self {
        self.router = Arc::new(router);
        self
    }

    /// The largest record, in bytes of key, payload and headers; 1 MiB by default. A larger one is
    /// refused with [`ErrorKind::TooLarge`]. A dead letter may be up to 16 KiB larger.
    pub const fn record_bytes_max(mut self, bytes: usize) -> Self {
        self.record_bytes_max = bytes;
        self
    }

    /// The log's capacity; 1 GiB by default. Each record counts as its size plus 128 bytes. When
    /// the log is full, a record and the rest of its batch are refused with [`ErrorKind::Full`],
    /// until [`MemoryLog::trim`] frees space.
    pub const fn capacity_bytes(mut self, bytes: u64) -> Self {
        self.capacity_bytes = bytes;
        self
    }

    /// The source of log time; the system clock by default. Log time never moves backwards, even if
    /// this clock does.
    pub fn clock(mut self, clock: impl Fn() -> SystemTime + Send + Sync + 'static) -> Self {
        self.clock = Arc::new(clock);
        self
    }

    /// Creates an empty log with a new identity.
    ///
    /// # Errors
    /// [`ErrorKind::Config`] if `partitions` is zero.
    pub fn build(self) -> Result<MemoryLog, Error> {
        self.build_shared().map(MemoryLog::open)
    }

    pub(crate) fn build_shared(self) -> Result<Shared, Error> {
        let partitions = NonZeroU32::new(self.partitions).ok_or_else(|| {
            Error::new(ErrorKind::Config, format!("build memory log \"{}\"", self.name))
                .with_hint("a log needs at least one partition; set `partitions` to 1 or more")
        })?;
        let info = LogInfo {
            uuid: random_uuid(),
            name: self.name,
            partitions,
            routing: RoutingEpoch::new(1),
            router: self.router,
            delivers: Durability::Buffered,
            sequences: true,
            rereadable: true,
            absorbs: false,
            record_bytes_max: self.record_bytes_max,
        };
        Ok(Shared::new(info, self.capacity_bytes, self.clock))
    }
}

fn random_uuid() -> LogUuid {
    LogUuid::from_u128(u128::from(random_u64()) << 64 | u128::from(random_u64()))
}

impl fmt::Debug for MemoryLogBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryLogBuilder")
            .field("name", &self.name)
            .field("partitions", &self.partitions)
            .field("router", &self.router.id())
            .field("record_bytes_max", &self.record_bytes_max)
            .field("capacity_bytes", &self.capacity_bytes)
            .finish_non_exhaustive()
    }
}
