//! The [`Seat`] through which a consumer controls its member.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use futures::channel::oneshot;
use futures::future::{Either, Shared, select};
use procession_core::{Bare, Budget, Claim, Error, ErrorKind, Offset, PartitionId, Runtime, Seat};

use super::desk::Desk;
use super::home::Errands;
use super::others::Others;

/// Dropping it leaves the group in the background.
pub(super) struct KafkaSeat {
    pub(super) desk: Arc<Desk>,
    /// Resolves when the poll thread has ended.
    pub(super) ended: Shared<oneshot::Receiver<()>>,
    pub(super) errands: Errands,
    pub(super) others: Others,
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

    async fn others_end(&self, ends: &[(PartitionId, Offset)]) {
        self.others.end(ends).await;
    }

    async fn leave(&self, deadline: Instant) -> Result<(), Error> {
        let (leave, left) = oneshot::channel();
        if self.desk.order(|orders| orders.leave = Some(leave)).is_none() {
            return Ok(());
        }
        let mut timer = Bare.timer();
        let late = pin!(poll_fn(|cx| timer.poll_at(deadline, cx)));
        match select(left, late).await {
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
