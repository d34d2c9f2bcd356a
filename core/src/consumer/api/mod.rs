//! The public handles of a consumer.

mod builder;
mod consumer;
mod control;
mod delivery;
mod extension;
mod handle;
mod lease;
mod seek;
#[cfg(feature = "tower")]
mod service;
mod status;
mod stored_controls;
mod stream;
mod tenants;
mod time_slice;
mod workers;

pub use builder::ConsumerBuilder;
#[cfg(feature = "serde")]
pub use builder::ConsumerSettings;
pub use consumer::Consumer;
pub use delivery::Delivery;
pub use extension::ExtensionHandle;
pub use handle::Handle;
pub use lease::{Lease, LeaseEnd, RegisteredWorker, WorkerRegistry};
pub use seek::{LiveSeek, LiveSkip};
pub use stream::Deliveries;
