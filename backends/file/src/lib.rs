//! An embedded, durable log for procession, stored in one folder. It needs no server.
//!
//! [`FileLog`] implements [`Log`](procession_core::Log), and [`FileStore`] implements
//! [`OffsetStore`](procession_core::OffsetStore) in the same folder. Start with [`FileLog::open`].
//!
//! ```text
//!  append ──> append queue (offsets, frames) ──> writer: one write, one fdatasync
//!  read ──> reader: one pass over the segments for all partitions
//!  claim, commit ──> progress writer: one fdatasync for all queued requests
//!  retention ──> maintenance worker: deletes or recycles the segments that progress allows
//!  read-only open ──> follower: publishes what the writer has synced ──> reader
//!  shared open ──> socket ──> the append queue, progress writer and membership of the process that has the lock
//!
//!  folder:  meta   lock   .socket   00000000000000000001.seg (.idx)   …   spare.seg
//!           progress.a   progress.b   checkpoint   clean-shutdown   quarantine/
//! ```

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(feature = "_internal"),
    allow(
        dead_code,
        unnameable_types,
        unreachable_pub,
        unused_imports,
        reason = "the other crates of procession use more"
    )
)]
// All I/O goes through `disk::Disk`, and the workers can be stepped without threads, so simulations run the production
// code.
//
// Layers, lowest first. A module imports only from earlier layers:
// `sync`, `errors`, `format` < `disk`, `worker` < `segment` < `retention` < `requests`
// < `progress` < `append` < `recovery` < `read`, `maintenance`, `socket`, `verify` < `api`, `leases`.
#![cfg_attr(not(unix), allow(dead_code, reason = "sharing a log needs Unix"))]

mod api;
mod append;
mod controls;
#[cfg(feature = "_internal")]
#[doc(hidden)]
pub mod disk;
#[cfg(not(feature = "_internal"))]
mod disk;
mod errors;
mod format;
#[cfg(all(test, procession_shuttle))]
mod interleavings;
#[cfg(unix)]
pub mod leases;
mod maintenance;
mod progress;
mod read;
mod recovery;
mod requests;
mod retention;
mod segment;
#[cfg_attr(not(unix), path = "socket/unsupported.rs")]
mod socket;
mod stored_limits;
mod sync;
#[cfg(test)]
mod tests;
mod verify;
mod worker;

pub use api::backup::BackupReport;
pub use api::file_reader::FileReader;
pub use api::history::{History, Past};
pub use api::log::FileLog;
#[cfg(unix)]
pub use api::members::Member;
#[cfg(unix)]
pub use api::options::SharedOptions;
pub use api::options::{Compression, OpenOptions, ReadOnlyOptions};
#[cfg(feature = "_internal")]
#[doc(hidden)]
pub use api::steps::{Crew, Steps};
pub use api::store::FileStore;
pub use api::store_snapshot::StoreSnapshot;
pub use recovery::report::{ProgressAhead, Quarantined, RecoveryReport};
pub use requests::read::HistoryEnd;
pub use retention::report::{PartitionState, Pin, SubscriptionState, Trimmed};
pub use verify::report::{Damage, VerifyReport};
