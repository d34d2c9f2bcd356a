//! The [`Seat`] through which a consumer controls its member.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::channel::oneshot;
use futures::future::{Either, Shared, select};
use procession_core::{Budget, Claim, Error, ErrorKind, Offset, PartitionId, Seat};

use super::log::KafkaLog;
use super::offset_client::committed_at;
use crate::group::{Desk, Errands};
use crate::support::{number, sleep_until};

/// The interval for polling other members' commits, which Kafka does not announce.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Dropping it leaves the group in the background.
pub(super) struct KafkaSeat {
    pub(super) desk: Arc<Desk>,
    /// Resolves when the poll thread has ended.
    pub(super) ended: Shared<oneshot::Receiver<()>>,
    pub(super) errands: Errands,
    pub(super) log: KafkaLog,
    pub(super) group: String,
    pub(super) topics: Vec<String>,
    /// Progress is stored in Kafka, and not in a user's store.
    pub(super) keeps_progress: Arc<AtomicBool>,
}

#[async_trait]
impl Seat for KafkaSeat {
    fn start(&self, claim: Claim, from: Offset) {
        self.desk.order(|orders| orders.starts.push((claim, from)));
    }

    fn credit(&self, claim: Claim, window: Budget) {
        self.desk.order(|orders| orders.windows.push((claim, window)));
    }

    fn live(&self) -> bool {
        self.desk.is_live()
    }

    fn buffered_bytes(&self) -> u64 {
        self.desk.buffered_bytes()
    }

    /// Runs handoff jobs. Returns only if the poll thread ends, which means that it panicked.
    async fn drive(&self) -> Error {
        select(self.ended.clone(), pin!(self.errands.run())).await;
        Error::new(ErrorKind::Unknown, "consume from Kafka").with_hint(
            "the Kafka poll thread panicked and the member left its consumer group; see stderr \
             for the panic message",
        )
    }

    /// Resolves once the other members have committed `ends`, or have made no progress for two
    /// sessions. A killed member keeps its partitions for one session, and they may then be
    /// assigned here; a member that stalls for longer is alive and blocked by something else.
    async fn others_end(&self, ends: &[(PartitionId, Offset)]) {
        if !self.keeps_progress.load(Ordering::SeqCst) {
            // A user's store shows progress only to the partition's owner.
            return;
        }
        let locate = |(partition, _): &(PartitionId, Offset)| {
            (self.topics[partition.log.get() as usize].clone(), number(*partition))
        };
        let (log, partitions) = (&self.log, ends.iter().map(locate).collect::<Vec<_>>());
        let patience = 2 * log.options().settings.session();
        let (mut last, mut moved) = (Vec::new(), Instant::now());
        loop {
            let now = committed_at(log, &self.group, partitions.clone()).await.unwrap_or_default();
            let are_there = now.iter().zip(ends).filter(|(at, (_, end))| *at >= end).count();
            if are_there == ends.len() {
                return;
            }
            if !now.is_empty() && now != last {
                (last, moved) = (now, Instant::now());
            } else if moved.elapsed() > patience {
                return;
            }
            sleep_until(Instant::now() + ASK_EVERY).await;
        }
    }

    async fn leave(&self, deadline: Instant) -> Result<(), Error> {
        let (leave, left) = oneshot::channel();
        if self.desk.order(|orders| orders.leave = Some(leave)).is_none() {
            return Ok(());
        }
        match select(left, pin!(sleep_until(deadline))).await {
            // The sender is dropped when the client has closed.
            Either::Left(_) => Ok(()),
            Either::Right(_) => Err(Error::new(ErrorKind::Timeout, "leave the consumer group")
                .with_hint(
                    "the group coordinator did not respond; it will remove this member after \
                 `session.timeout.ms`",
                )),
        }
    }
}

impl Drop for KafkaSeat {
    fn drop(&mut self) {
        self.desk.order(|orders| {
            orders.leave.get_or_insert_with(|| oneshot::channel().0);
        });
    }
}

impl fmt::Debug for KafkaSeat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSeat").field("live", &self.live()).finish_non_exhaustive()
    }
}
