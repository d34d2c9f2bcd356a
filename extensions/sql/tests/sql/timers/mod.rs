//! Timers and scheduled records, on both databases.

mod delivery;
mod faults;
mod firing;
pub(crate) mod shop;
