//! The embedded, durable log of procession: no server, one folder.
//!
//! [`FileLog`] is a [`Log`](procession_core::Log), [`FileStore`] an
//! [`OffsetStore`](procession_core::OffsetStore) in the same folder.
//!
//! ```text
//!  append ──> front (numbers, frames) ──> round ──> writer: one write, one fdatasync
//!                                                     │ receipts, and readers wake
//!  read ──> reader: one pass over the stream for all partitions ──> copies of the records
//!  claim, commit ──> desk: one fdatasync for all that came in meanwhile
//!  retention ──> keeper: asks the desk what may go, then unlinks it or makes the spare of it
//!  another process ──> follower: what headers say is synced ──> reader
//!
//!  folder:  meta   lock   00000000000000000001.seg (.idx)   …   spare.seg
//!           progress.a   progress.b   checkpoint   quarantine/
//! ```
//!
//! The disk is behind a seam ([`disk::Disk`]), and each worker is a `step()`: a simulation runs
//! the code that production runs.

mod api;
mod append;
pub mod disk;
mod errors;
mod format;
#[cfg(all(test, procession_shuttle))]
mod interleavings;
mod maintenance;
mod progress;
mod read;
mod recovery;
mod requests;
mod retention;
mod segment;
mod sync;
#[cfg(test)]
mod tests;
mod worker;

pub use api::backup::BackupReport;
pub use api::file_reader::FileReader;
pub use api::history::{History, Past};
pub use api::log::FileLog;
pub use api::options::{Compression, OpenOptions, ReadOnlyOptions};
pub use api::steps::{Crew, Steps};
pub use api::store::FileStore;
pub use recovery::report::{ProgressAhead, Quarantined, RecoveryReport};
pub use requests::read::HistoryEnd;
pub use retention::report::{PartitionState, Pin, SubscriptionState, Trimmed};
