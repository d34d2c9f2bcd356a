//! Lets waiting turns of one claim share a transaction.
//!
//! A task owns the transaction, and lends it to each turn, so a handler still runs in its own turn's future. A turn
//! learns only whether it was committed. If not, it runs singly, which finds and classifies any failure.

mod committer;
mod queue;
mod ticket;

pub(super) use committer::Committer;
