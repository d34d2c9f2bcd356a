//! Topic metadata and identity, fetched from the brokers with blocking requests.

mod client;
mod clients;
mod identity;
mod mirror;
mod topic;

pub(crate) use client::{MetadataClient, sleep_before_retry};
pub(crate) use clients::{CONNECT_EARLY_WITHIN, Clients, Isolation};
pub(crate) use identity::{identifies, log_uuid, name_hash, without_id};
pub(crate) use mirror::MirrorEvidence;
pub(crate) use topic::{
    TopicConfig, add_partitions, count_partitions, create, describe, identify, not_shown_yet,
};
