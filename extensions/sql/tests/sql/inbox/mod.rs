//! The inbox and reconciliation, on real databases.

mod applying;
mod classes;
mod connections;
mod event_ids;
mod faults;
mod fencing;
pub(crate) mod fixtures;
mod group_commit;
mod leases;
mod maintenance;
mod replays;
mod resizing;
mod selection;
mod traces;
mod typed;
