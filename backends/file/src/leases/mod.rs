//! Worker processes on one host that lease turns from a consumer, so that there can be more workers than partitions.
//!
//! The consumer's process runs a [`LeaseServer`], on any backend. Each worker process runs a [`LeaseWorker`] with the
//! same folder. They talk through a Unix socket in that folder, and need no async runtime.
//!
//! ```no_run
//! # use procession_core::{ConsumerBuilder, Error, Turn};
//! # use procession_file::leases::{LeaseServer, LeaseWorker};
//! # async fn bill(_: Turn) -> Result<(), std::io::Error> { Ok(()) }
//! # async fn consumer(builder: ConsumerBuilder) -> Result<(), Error> {
//! LeaseServer::bind("run/billing", builder.stream()?)?.run().await?;
//! # Ok(()) }
//! # async fn worker() -> Result<(), Error> {
//! // In each worker process:
//! LeaseWorker::new("run/billing").run(|turn| bill(turn)).await?;
//! # Ok(()) }
//! ```

mod protocol;
mod server;
mod worker;

pub use self::server::LeaseServer;
pub use self::worker::{LeaseWorker, WorkerHandle, WorkerSummary};
