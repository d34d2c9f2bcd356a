//! A member's I/O: the poll loop, and the requests and futures that it runs.

mod handoff;
mod home;
mod intake;
mod join;
mod owner;
mod progress;
#[cfg(test)]
pub(super) mod testing;

pub(crate) use home::{Errands, home};
pub(crate) use join::Joining;
pub(crate) use owner::{Manner, Owner};
