//! Applies each event once, by marking it in the transaction of its effects.

mod api;
mod apply;
mod backend;
mod clock;
mod commit;
mod consumer;
mod fence;
mod group_commit;
mod handler;
mod history;
mod identity;
mod lease;
mod lent;
mod mark;
mod notices;
mod prune;
mod shared;
mod shares;
mod tables;
mod timer;
mod transaction;
mod typed;

pub use api::Inbox;
pub use consumer::{InboxConsumer, InboxDelivery};
pub use handler::InboxHandler;
pub(crate) use identity::is_event;
pub(crate) use tables::{Mark, find_marks, pruned_below};
pub use typed::typed;
