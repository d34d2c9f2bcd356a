//! The user's function, and the turn that it gets.

use std::num::NonZeroU32;

use procession_core::{BoxError, BoxFuture, Offset, Turn};
use sqlx::Transaction;

use crate::database::Database;
use crate::outbox::timers::without_token;

/// The function that an [`Inbox`](crate::Inbox) calls: `|tx, turn| Box::pin(async move { … })`.
pub trait InboxHandler<DB: Database>:
    for<'t> Fn(&'t mut Transaction<'static, DB>, Turn) -> BoxFuture<'t, Result<(), BoxError>>
    + Send
    + Sync
{
}

impl<DB: Database, H> InboxHandler<DB> for H where
    H: for<'t> Fn(&'t mut Transaction<'static, DB>, Turn) -> BoxFuture<'t, Result<(), BoxError>>
        + Send
        + Sync
{
}

/// All records of `turn` have marks in `tx`, so the handler is called again for those that it has not read.
pub(super) async fn handle<DB: Database>(
    handler: &dyn InboxHandler<DB>,
    tx: &mut Transaction<'static, DB>,
    turn: Turn,
) -> Result<(), BoxError> {
    for part in turn.until_read() {
        handler(tx, part).await?;
    }
    Ok(())
}

/// The turn with only the records at `offsets`, which are ascending and not empty.
pub(super) fn with_only(turn: &Turn, offsets: &[Offset]) -> Turn {
    let records = turn.records().iter().filter(|it| offsets.binary_search(&it.offset).is_ok());
    // Only the first record of a turn can have had earlier attempts.
    let attempt = NonZeroU32::new(turn.attempt()).filter(|_| offsets[0] == turn.offset());
    let attempt = attempt.unwrap_or(NonZeroU32::MIN);
    let mut part =
        Turn::new(turn.id(), turn.claim(), attempt, records.map(without_token).collect());
    part.set_log(turn.record_id().log);
    part.set_lease(turn.fencing_token().map(|token| token.serial));
    part
}
