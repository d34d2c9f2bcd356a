//! An alternative executor for procession, with a fixed number of serial *slots* and batches that
//! are acknowledged as a whole.
//!
//! ```text
//!  a batch of one partition ──hash of (log, partition, key)──┬─> slot 0: one turn at a time
//!                                                            ├─> slot 1
//!  the next batch <── durable <── commit <── all terminal <──┴─> …
//! ```
//!
//! Many production consumers hash a partition's records to a fixed set of serial queues, and fetch
//! more only when all queues are empty. This executor does the same. A *batch* is the records that
//! a partition receives between two acknowledgements. The next batch starts once all of them are
//! finished and their progress is durable.
//!
//! The consumer still commits finished records at its commit interval, so that a crash repeats
//! less. With a long interval there is one commit per batch.
//!
//! ```
//! use procession_core::ConsumerBuilder;
//! use procession_slots::{Slots, SlotsOptions};
//!
//! fn in_sixteen_slots(consumer: ConsumerBuilder) -> ConsumerBuilder {
//!     consumer.executor(Slots::new(SlotsOptions::new().slots(16)))
//! }
//! ```
//!
//! # When to use it
//! The default executor, [`Chains`](procession_core::Chains), has one queue per group and no
//! batches, and is at least as fast. Use slots for their bounds: a fixed maximum of concurrent
//! turns per partition, and at most one repeated batch per partition after a crash. They also
//! reproduce the behaviour of an existing slot-based consumer during a migration.
//!
//! # Performance
//! Speed-up over serial processing, simulated in virtual time without other overhead (16 records
//! per batch, 64 slots, 10 ms turns, concurrency 16):
//!
//! | Records | `Slots` | `Chains` |
//! |---|---|---|
//! | 1, 2, 4, 8 distinct keys per batch | 1.0, 2.0, 3.7, 5.7 | 16.0 each |
//! | 16 distinct keys per batch | 8.0 | 16.0 |
//! | The same, with eight partitions that [share](SlotsOptions::shared) the slots | 4.3 each | 16.0 each |
//! | Zipf-distributed keys (1,000 groups, exponent 1) | 4.7 | 7.5 |
//! | 16 distinct keys, where one record in 1,600 takes 5 s (speed-up of the others) | 2.3 | 15.0 |
//!
//! Sixteen distinct keys do not give a speed-up of 16: in seven batches out of eight, two keys hash
//! to the same slot, which doubles the batch's duration.
//!
//! # Blocking
//! - A record waits until the earlier records of its group have finished, including their retries.
//! - It also waits for a *running* turn of any group in its slot. It does not wait for a group that
//!   is backing off, is paused or held, or is waiting for a turn of an earlier claim.
//! - At the concurrency limit, partitions get equal shares of the turns, and each starts its records
//!   in offset order as far as its slots allow. A new or idle partition goes first for at most two
//!   batches.
//! - The next batch waits for the slowest record of the current one. A slow, backing-off or blocked
//!   group therefore eventually stalls its partition. It does not stall other partitions, even with
//!   [shared](SlotsOptions::shared) slots. The health and a [warning](procession_core::Warning::PartitionWaits) name
//!   the key.
//! - While the circuit breaker is open, failed records are carried over to the next batch, once the finished ones are
//!   durable. The breaker needs new records to tell bad ones from an outage.
//!
//! # Bounds
//! Records stay in memory until they finish, up to the [`budget`](SlotsOptions::budget). The batch
//! size adapts to what the busiest slot handles within
//! [`batch_within`](SlotsOptions::batch_within). A revoked partition keeps its empty slots.
//!
//! Some offset stores limit the finished ranges above the committed offset: Kafka holds about
//! 1,500. This executor ignores that limit. A batch of [up to 3,000 records](SlotsOptions::batch)
//! always fits, unless retention, compaction or transactions leave wide gaps between offsets. If a
//! larger batch does not fit, the partition is not committed until it does, at the latest when the
//! batch ends. A crash or a rebalance before then repeats the batch's finished records.

mod batch;
mod executor;
mod flow;
mod options;
mod partition;
mod revoke;
mod row;
mod turns;

pub use executor::Slots;
pub use options::SlotsOptions;
