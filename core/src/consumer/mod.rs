//! Runs a handler over a subscription.
//!
//! Each module imports only those above it:
//!
//! | Module | Job |
//! |---|---|
//! | `report`, `config` | Reported values; settings |
//! | `attempt` | Turns a handler's result into a verdict |
//! | `observe`, `span` | Build the observer's events; the span of a turn |
//! | `state` | All decisions, without I/O or a clock |
//! | `engine` | Locks the state and runs its effects |
//! | `driver`, `worker` | I/O loops and timers; polls handlers |
//! | `api` | Public handles |

mod api;
mod attempt;
mod config;
mod driver;
mod engine;
#[cfg(all(test, procession_shuttle))]
mod interleavings;
mod observe;
mod report;
mod span;
mod state;
mod worker;

#[cfg(feature = "serde")]
pub use api::ConsumerSettings;
pub use api::{BackendParts, Bulk, BulkOutcome};
pub use api::{Consumer, ConsumerBuilder, Deliveries, Delivery, ExtensionHandle, Handle};
pub use api::{Lease, LeaseEnd, RegisteredWorker, WorkerRegistry};
pub use api::{LiveSeek, LiveSkip};
pub use config::{CircuitBreaker, Policy, Retry, Start};
pub use report::{ClaimEnd, LeaseStatus, WorkerStatus};
pub use report::{
    GroupCondition, GroupCounts, GroupStatus, HeadRecord, Health, HealthProblem, PartitionStatus,
    Status, Summary, Usage, Warning,
};
pub use report::{NotMoved, PartitionMove, SeekReport};
