//! The settings of a consumer.

mod breaker;
mod hooks;
mod memory;
mod options;
mod policy;
mod resolved;
mod retry;

pub use breaker::CircuitBreaker;
pub(super) use hooks::{ClaimsHook, RestoreHook};
pub(super) use memory::{limit_records, with_overhead};
pub use options::Start;
pub(super) use options::{Announce, Options};
pub(super) use policy::Action;
pub use policy::Policy;
pub(super) use resolved::{Config, Rekeyed};
pub use retry::Retry;
