//! Consumer behaviour, mostly on the memory backend under a virtual clock.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

#[path = "../support/common.rs"]
mod common;
#[path = "../support/custom_executor.rs"]
mod custom_executor;
#[path = "../support/logs.rs"]
mod logs;
#[path = "../support/mod.rs"]
mod support;

mod bulk;
#[cfg(feature = "json")]
mod codec;
mod control;
mod cost;
mod crash_guard;
mod defaults;
mod delay;
mod edges;
mod endings;
mod eviction;
mod failures;
mod fairness;
mod file_resize;
mod handling;
mod hangs;
mod independence;
mod isolation;
mod keyless;
mod large_records;
mod observed;
mod ordering_keys;
mod outputs;
mod overflow;
mod producer;
mod production;
mod progress;
mod queues;
#[cfg(feature = "json")]
mod record_ids;
mod reporting;
mod resize;
mod room;
mod seek;
mod selection;
#[cfg(feature = "tower")]
mod service;
mod services;
#[cfg(feature = "serde")]
mod settings;
mod status;
#[cfg(all(feature = "memory", feature = "serde"))]
mod status_json;
mod stored_controls;
mod tenants;
mod timeouts;
mod turns;
