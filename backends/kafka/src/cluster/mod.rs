//! Topic metadata and identity, fetched from the brokers with blocking requests.

mod identity;
mod inquiry;
mod mirror;
mod topic;

pub(crate) use identity::{is_of, name_of, uuid_of};
pub(crate) use inquiry::{Inquiry, may_ask_again};
pub(crate) use mirror::Evidence;
pub(crate) use topic::{count_partitions, create, describe, identify};
