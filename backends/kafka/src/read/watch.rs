//! The watch thread: asks for the end of every partition while `changed` has waiters. A fetch could wait at the
//! broker, but it would receive a copy of all new records.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use procession_core::{Error, Partition, Position};

use super::SharedClient;
use super::end_offsets::EndOffsets;
use crate::cluster::{Clients, Isolation};
use crate::support::errors::spawn_failed;
use crate::support::spawn;

/// How long the thread keeps running without waiters.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The shortest and the longest pause between queries. The pause is a tenth of the time since an end last changed.
const PAUSE: [Duration; 2] = [Duration::from_millis(25), Duration::from_millis(250)];
/// The timeout for querying one partition. After a failure each is queried separately, so that a partition without a
/// leader does not hide the new records of the others.
const ALONE_WITHIN: Duration = Duration::from_secs(2);

pub(super) struct Watch {
    pub(super) clients: Weak<Clients>,
    pub(super) isolation: Isolation,
    pub(super) topic: String,
    pub(super) timeout: Duration,
    pub(super) end_offsets: Arc<EndOffsets>,
}

impl Watch {
    /// Spawns the watch thread. Failures are passed to the waiters.
    pub(super) fn start(self) {
        let end_offsets = Arc::clone(&self.end_offsets);
        let watch = move || {
            if let Err(error) = self.run() {
                self.end_offsets.fail(error);
            }
        };
        if let Err(cause) = spawn("watch", watch) {
            end_offsets.fail(spawn_failed("watch a log for changes", &cause));
        }
    }

    fn run(&self) -> Result<(), Error> {
        let ends = &self.end_offsets;
        let (mut awaited_at, mut changed_at) = (Instant::now(), Instant::now());
        let (mut version, mut failure) = (ends.version(), None);
        while !ends.is_closed() {
            if ends.is_awaited() {
                awaited_at = Instant::now();
            } else if awaited_at.elapsed() > IDLE_MAX && ends.stop_watching() {
                break;
            }
            let partitions: Vec<_> = (0..ends.partitions() as u32).map(Partition::new).collect();
            match self.query(&partitions, self.timeout) {
                Ok(()) => failure = None,
                // Give up only at the second such error in a row: the broker may have refused just one login.
                Err(error) if !error.is_retryable() && failure == Some(error.kind()) => {
                    return Err(error);
                }
                Err(error) => {
                    if failure.replace(error.kind()).is_none() {
                        tracing::warn!(target: "procession::kafka", "cannot watch for new records; retrying: {error:?}");
                    }
                    if error.is_retryable() && partitions.len() > 1 {
                        self.query_each(&partitions);
                    }
                }
            }
            if std::mem::replace(&mut version, ends.version()) != version {
                changed_at = Instant::now();
            }
            thread::sleep((changed_at.elapsed() / 10).clamp(PAUSE[0], PAUSE[1]));
        }
        Ok(())
    }

    fn query_each(&self, partitions: &[Partition]) {
        for partition in partitions.iter().take_while(|_| !self.end_offsets.is_closed()) {
            // The next query of all partitions reports a lasting failure.
            let _ = self.query(&[*partition], self.timeout.min(ALONE_WITHIN));
        }
    }

    fn query(&self, partitions: &[Partition], timeout: Duration) -> Result<(), Error> {
        let Some(clients) = self.clients.upgrade() else { return Ok(()) };
        let before: Vec<_> = partitions.iter().map(|it| self.end_offsets.end(*it)).collect();
        let client = SharedClient {
            clients: &clients,
            isolation: self.isolation,
            shown_by: None,
            topic: &self.topic,
            timeout,
        };
        let ends = client.ends_once(partitions, Position::End)?;
        for ((partition, before), end) in partitions.iter().zip(before).zip(ends) {
            self.end_offsets.correct(*partition, before, end);
        }
        Ok(())
    }
}
