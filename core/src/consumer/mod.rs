//! Runs a handler over a subscription.

mod alone;
mod api;
mod careful;
mod config;
mod control;
mod engine;
#[cfg(all(test, procession_shuttle))]
mod interleavings;
mod judge;
mod letter_claim;
mod letters;
mod pace;
mod places;
mod reload;
mod report;
mod retry_clock;
mod starts;
mod watch;
mod worker;

pub use api::{Consumer, ConsumerBuilder, Deliveries, Delivery, Handle};
pub use config::{Policy, Retry, Start};
pub use report::{Summary, Warning};
