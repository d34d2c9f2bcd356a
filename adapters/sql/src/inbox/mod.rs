//! Applies each event once, by marking it in the transaction of its effects.

mod api;
mod apply;
mod consumer;
mod fence;
mod identity;
mod lease;
mod prune;
mod shared;
mod tables;

pub use api::Inbox;
pub use apply::InboxHandler;
pub use consumer::{InboxConsumer, InboxDelivery};
pub(crate) use tables::{Mark, find_marks, pruned_below};
