//! The two ends of a turn's part in a shared transaction. Either may be dropped at any time.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::channel::oneshot::{Receiver, Sender, channel};
use futures::future::{Either, select};
use procession_core::{Offset, Turn};

use crate::database::Database;
use crate::inbox::handler::{InboxHandler, handle, with_only};
use crate::inbox::transaction::TurnTransaction;

/// The turn's end.
pub(in crate::inbox) struct Ticket<DB: Database> {
    loan: Receiver<Loan<DB>>,
    committed: Receiver<u64>,
}

/// The transaction's end. Dropping it cancels the handler, and makes the turn run singly.
pub(super) struct Participant<DB: Database> {
    loan: Option<Sender<Loan<DB>>>,
    committed: Sender<u64>,
}

/// The transaction, and whether the handler succeeded.
pub(super) type Returned<DB> = (TurnTransaction<DB>, bool);

struct Loan<DB: Database> {
    open: TurnTransaction<DB>,
    new: Vec<Offset>,
    back: Sender<Returned<DB>>,
}

pub(super) fn pair<DB: Database>() -> (Ticket<DB>, Participant<DB>) {
    let ((lend, loan), (commit, committed)) = (channel(), channel());
    (Ticket { loan, committed }, Participant { loan: Some(lend), committed: commit })
}

impl<DB: Database> Ticket<DB> {
    /// Calls `handler` with the new records of `turn`, if there are any. Returns the number of duplicates if the
    /// turn is known to be committed.
    pub(in crate::inbox) async fn run(
        mut self,
        turn: &Turn,
        handler: &dyn InboxHandler<DB>,
    ) -> Option<u64> {
        if let Ok(Loan { mut open, new, back }) = self.loan.await {
            let succeeded = {
                let handled =
                    AssertUnwindSafe(handle(handler, open.parts().0, with_only(turn, &new)));
                let handled = pin!(handled.catch_unwind());
                matches!(select(&mut self.committed, handled).await, Either::Right((Ok(Ok(())), _)))
            };
            if back.send((open, succeeded)).is_err() || !succeeded {
                return None;
            }
        }
        self.committed.await.ok()
    }
}

impl<DB: Database> Participant<DB> {
    /// If the turn is dropped, so is the transaction, which rolls it back.
    pub(super) fn lend(
        &mut self,
        open: TurnTransaction<DB>,
        new: Vec<Offset>,
    ) -> Receiver<Returned<DB>> {
        let (back, returned) = channel();
        drop(self.loan.take().map(|loan| loan.send(Loan { open, new, back })));
        returned
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.committed.is_canceled()
    }

    pub(super) fn poll_dropped(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.committed.poll_canceled(context)
    }

    pub(super) fn confirm(self, duplicates: u64) {
        // A turn that was dropped is delivered again, and then finds its marks.
        _ = self.committed.send(duplicates);
    }
}
