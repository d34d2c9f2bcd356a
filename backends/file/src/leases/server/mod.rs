//! The consumer's side. Its future takes turns from the consumer, and a thread serves the workers.
//!
//! | Module | Job |
//! |---|---|
//! | `folder` | The lock and the socket |
//! | `exchange` | What the future and the thread pass to each other |
//! | `suspects` | Which turns were lost repeatedly, and so run alone |
//! | `session` | One worker: its handshake, its leases and their expiry |
//! | `dispatcher` | The thread: accepts workers and chooses one for each turn |

mod dispatcher;
mod exchange;
mod folder;
mod session;
mod suspects;

use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures::StreamExt;
use procession_core::{Deliveries, Error, ErrorKind, Handle, Summary, WorkerRegistry};

use self::dispatcher::Dispatcher;
use self::exchange::Exchange;
use self::folder::{Folder, OPERATION};
use crate::errors::{spawn_failed, system};

const LEASE_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(24 * 60 * 60);

/// Leases a consumer's turns to [`LeaseWorker`](super::LeaseWorker)s in other processes.
///
/// A turn is taken from the consumer only when a worker has asked for one. The consumer's settings apply as usual:
/// retries, policies, batches, pauses, the turn timeout, and the concurrency, which limits the leases of all workers
/// together. The exception is [`classify`](procession_core::ConsumerBuilder::classify), because errors arrive as text.
///
/// If a worker disconnects or does not renew its leases in time, its turns run again, and its results are refused from
/// then on. That counts as a failed attempt only if it held a single turn. Turns that are lost twice run alone on a
/// worker, so a record that kills workers spends only its own attempts. Other groups continue.
///
/// At most 512 workers can be connected.
///
/// # When a lease ends early
/// | Event | The turn | The worker |
/// |---|---|---|
/// | The worker exits or is killed | Fails at once | |
/// | The worker is suspended for the lease duration, or stops reading | Fails | Cancels the handler when it resumes, and connects again |
/// | The consumer's `turn_timeout` passes | Fails, always as an attempt | Cancels the handler |
/// | The partition moves, or the consumer shuts down | Gets `drain_within` to finish. It then runs again, which is not an attempt | Cancels the handler after that time |
/// | The consumer is killed | Runs again after the restart | Cancels the handler, and connects again |
/// | The consumer is suspended for the lease duration | Fails when it resumes | Cancels the handler, and connects again |
///
/// After a timeout, the consumer waits one lease duration for a handler that cannot be cancelled,
/// and then continues its group. A lost lease never opens the circuit breaker. If it is an attempt,
/// it is counted in `turns_panicked`.
///
/// # Limits
/// - A handler's error reaches the consumer as at most 4,096 characters of text. A `Failure` keeps its class.
/// - A worker cannot emit outputs. The turn's `tracing` span is in the consumer's process.
/// - A user can connect only if they may write the folder and its file `lock`. Set those modes before the server
///   starts.
#[derive(Debug)]
#[must_use = "a server does nothing until it is run"]
pub struct LeaseServer {
    deliveries: Deliveries,
    folder: Folder,
    lease: Duration,
}

impl LeaseServer {
    /// Creates `folder` if needed, locks it and binds a socket in it. Users who may write both the folder and its file
    /// `lock` can connect. Give each consumer a folder of its own.
    ///
    /// # Errors
    /// [`Locked`](ErrorKind::Locked) if another server has the folder; [`Config`](ErrorKind::Config) if it holds a
    /// log; any I/O error.
    pub fn bind(folder: impl AsRef<Path>, deliveries: Deliveries) -> Result<Self, Error> {
        Ok(Self {
            folder: Folder::bind(folder.as_ref())?,
            deliveries,
            lease: Duration::from_secs(10),
        })
    }

    /// Sets how long a lease lasts without a renewal: from 100 ms to one day, and 10 s by default. A worker that is
    /// suspended delays its groups for this long. It does not limit a handler's duration; set the consumer's
    /// [`turn_timeout`](procession_core::ConsumerBuilder::turn_timeout) for that.
    pub const fn lease_duration(mut self, duration: Duration) -> Self {
        self.lease = duration;
        self
    }

    /// The consumer's handle, which shuts down the server and lists its [`workers`](Handle::workers).
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.deliveries.handle()
    }

    /// Runs the consumer until it stops, as [`Consumer::run`](procession_core::Consumer::run) does. Starts one thread.
    ///
    /// # Cancel safety
    /// Dropping the future loses no records, but acts like a crash: the workers cancel their handlers, and uncommitted
    /// records run again.
    ///
    /// # Errors
    /// As [`Consumer::run`](procession_core::Consumer::run); [`Config`](ErrorKind::Config) if the lease duration is out
    /// of range; [`Unavailable`](ErrorKind::Unavailable) if the thread cannot start.
    pub async fn run(self) -> Result<Summary, Error> {
        let Self { mut deliveries, folder, lease } = self;
        let path = folder.path().to_owned();
        let error = |kind, hint: String| Error::new(kind, OPERATION).at_path(&path).with_hint(hint);
        if !LEASE_RANGE.contains(&lease) {
            let hint =
                format!("`lease_duration` is {lease:?}; set it to between 100 ms and one day");
            return Err(error(ErrorKind::Config, hint));
        }
        let exchange = Arc::new(Exchange::new().map_err(|e| system(OPERATION, &path, e))?);
        let registry = WorkerRegistry::new(&deliveries);
        let dispatcher = Dispatcher::new(folder, registry, Arc::clone(&exchange), lease);
        let thread = thread::Builder::new().name("procession-leases".to_owned());
        let thread = thread.spawn(|| dispatcher.run());
        let mut running = Running {
            thread: Some(thread.map_err(|e| spawn_failed(OPERATION, &path, e))?),
            exchange: &exchange,
            goodbye: error(ErrorKind::Unavailable, "the consumer has failed or was dropped".into()),
        };
        let summary = poll_fn(|cx| {
            while exchange.wants_turn(cx.waker()) {
                let Poll::Ready(Some(Ok(delivery))) = deliveries.poll_next_unpin(cx) else { break };
                exchange.offer(delivery);
            }
            if exchange.is_abandoned() {
                let hint = "the server's thread panicked; see its message on standard error";
                return Poll::Ready(Err(error(ErrorKind::Unknown, hint.into())));
            }
            // This also returns the stream's error.
            let stopped = deliveries.poll_stopped(cx);
            // A cancellation wakes only this future.
            exchange.wake_dispatcher();
            stopped
        })
        .await?;
        running.goodbye = error(ErrorKind::Closed, "the consumer has shut down".into());
        Ok(summary)
    }
}

/// Stops the thread when it is dropped.
struct Running<'a> {
    thread: Option<JoinHandle<()>>,
    exchange: &'a Exchange,
    goodbye: Error,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.exchange.stop(self.goodbye.clone());
        // The thread never waits for a worker, so this is brief. The folder can be bound again afterwards.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
