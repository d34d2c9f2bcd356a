//! The public handles, and their implementations of the core traits.

mod connect;
mod known;
mod lag;
mod log;
mod member;
mod offset_client;
mod seat;
mod store;
#[cfg(test)]
mod tests;

pub use log::KafkaLog;
pub use store::KafkaStore;
