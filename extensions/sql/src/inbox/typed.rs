//! Adapts a handler of decoded values to the inbox.

use std::sync::Arc;

use procession_core::{BoxError, BoxFuture, Codec, Turn};
use sqlx::Transaction;

use super::handler::{InboxHandler, with_only};
use crate::database::Database;

/// Adapts a handler of decoded values for an [`Inbox`](crate::Inbox), as [`typed`](procession_core::typed) does for a
/// plain consumer.
///
/// ```
/// # use procession_core::{Codec, ConsumerBuilder, Error};
/// # use procession_sql::{Inbox, typed};
/// # async fn f(inbox: Inbox<sqlx::Postgres>, builder: ConsumerBuilder, codec: impl Codec<Value = i64> + 'static) -> Result<(), Error> {
/// inbox.run(builder, typed(codec, |tx, cents: i64, _turn| Box::pin(async move {
///     sqlx::query("INSERT INTO payments VALUES ($1)").bind(cents).execute(&mut **tx).await?;
///     Ok(())
/// }))).await?;
/// # Ok(()) }
/// ```
///
/// A record that cannot be decoded never reaches the handler, and gets no mark. It fails as
/// [`Corrupt`](procession_core::Class::Corrupt), and the policy applies without a retry. Duplicates are not decoded.
///
/// For a [batch](crate::Inbox#batches), the handler is called for each new record in order, in one transaction, with a
/// turn of that one record.
pub fn typed<DB, C, H>(codec: C, handler: H) -> impl InboxHandler<DB>
where
    DB: Database,
    C: Codec<Value: Send> + 'static,
    H: for<'t> Fn(
            &'t mut Transaction<'static, DB>,
            C::Value,
            Turn,
        ) -> BoxFuture<'t, Result<(), BoxError>>
        + Send
        + Sync
        + 'static,
{
    let shared = Arc::new((codec, handler));
    as_handler::<DB, _>(move |tx, turn| {
        let shared = Arc::clone(&shared);
        Box::pin(async move {
            let (codec, handler) = &*shared;
            for stored in turn.records() {
                let single = with_only(&turn, &[stored.offset]);
                let value = single.decode(codec)?;
                handler(tx, value, single).await?;
            }
            Ok(())
        })
    })
}

/// Lets the compiler infer the closure's lifetimes.
const fn as_handler<DB: Database, H: InboxHandler<DB>>(handler: H) -> H {
    handler
}
