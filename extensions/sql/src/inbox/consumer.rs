//! A consumer whose turns go through an inbox.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use procession_core::{Consumer, Delivery, Error, Handle, Summary, Turn};
use tracing::Instrument;

use super::apply::Applier;
use super::handler::InboxHandler;
use crate::database::Database;

/// A [`Consumer`] whose turns go through an [`Inbox`](crate::Inbox). Built by [`Inbox::build`](crate::Inbox::build).
#[must_use = "a consumer does nothing until it is run"]
pub struct InboxConsumer<DB: Database> {
    consumer: Consumer,
    applier: Arc<Applier<DB>>,
}

impl<DB: Database> InboxConsumer<DB> {
    pub(super) fn new(consumer: Consumer, applier: Applier<DB>) -> Self {
        Self { consumer, applier: Arc::new(applier) }
    }

    /// Returns a handle to inspect or shut down the consumer from any thread.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.consumer.handle()
    }

    /// Runs the consumer; see [`Inbox::run`](crate::Inbox::run).
    ///
    /// # Cancel safety
    /// As [`Consumer::run`]. Open transactions are rolled back.
    ///
    /// # Errors
    /// As [`Consumer::run`].
    pub async fn run(self, handler: impl InboxHandler<DB> + 'static) -> Result<Summary, Error> {
        let both = Arc::new((self.applier, handler));
        let apply = move |turn| {
            let both = Arc::clone(&both);
            async move { both.0.apply(&turn, &both.1).await }
        };
        self.consumer.run(apply).await
    }

    /// Returns the turns as a stream, which behaves like [`Deliveries`](procession_core::Deliveries). To leave the loop
    /// early, await [`Handle::shutdown`] before you drop the stream.
    ///
    /// ```
    /// # use procession_core::*;
    /// # use procession_sql::*;
    /// # async fn f(inbox: Inbox<sqlx::Postgres>, builder: ConsumerBuilder) -> Result<(), Error> {
    /// use futures::TryStreamExt;
    ///
    /// let deliveries = inbox.build(builder).await?.stream();
    /// deliveries.try_for_each_concurrent(None, |delivery| async move {
    ///     delivery.run(|tx, turn| Box::pin(async move {
    ///         let insert = sqlx::query("INSERT INTO payments VALUES ($1)").bind(turn.payload());
    ///         insert.execute(&mut **tx).await?;
    ///         Ok(())
    ///     })).await;
    ///     Ok(())
    /// }).await
    /// # }
    /// ```
    pub fn stream(self) -> impl Stream<Item = Result<InboxDelivery<DB>, Error>> + Send + Unpin {
        let Self { consumer, applier } = self;
        let wrap = move |delivery| InboxDelivery { delivery, applier: Arc::clone(&applier) };
        consumer.stream().map_ok(wrap)
    }
}

impl<DB: Database> fmt::Debug for InboxConsumer<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("InboxConsumer").field(&self.consumer).finish()
    }
}

/// A [`Delivery`] from [`InboxConsumer::stream`]. It has no transaction yet, and its records may be duplicates.
#[must_use = "a delivery that is dropped without a verdict is delivered again"]
pub struct InboxDelivery<DB: Database> {
    delivery: Delivery,
    applier: Arc<Applier<DB>>,
}

impl<DB: Database> InboxDelivery<DB> {
    /// Runs `handler` on the new records in a transaction, as [`Inbox::run`](crate::Inbox::run) does. Errors, panics,
    /// timeouts and lost partitions are handled as by [`Delivery::run`].
    ///
    /// # Cancel safety
    /// As [`apply`](Self::apply).
    pub async fn run(self, handler: impl InboxHandler<DB>) {
        let Self { delivery, applier } = self;
        delivery.run(|turn| async move { applier.apply(&turn, &handler).await }).await;
    }

    /// Like [`run`](Self::run), but it never cancels the handler or catches its panic, and tells you if the delivery
    /// was [finished](Delivery::finish) too late.
    ///
    /// # Cancel safety
    /// If the future is dropped, the transaction is rolled back or already committed, and the turn is
    /// delivered again.
    ///
    /// # Errors
    /// As [`Delivery::finish`]. The handler's errors go to the consumer, which retries or applies its policy.
    pub async fn apply(self, handler: impl InboxHandler<DB>) -> Result<(), Error> {
        let work = self.applier.apply(&self.delivery, &handler);
        let result = work.instrument(self.delivery.span()).await;
        self.delivery.finish(result)
    }

    /// Returns the delivery, to finish it without a transaction. Its records are then not marked.
    pub fn into_inner(self) -> Delivery {
        self.delivery
    }
}

impl<DB: Database> Deref for InboxDelivery<DB> {
    type Target = Turn;

    fn deref(&self) -> &Turn {
        &self.delivery
    }
}

impl<DB: Database> fmt::Debug for InboxDelivery<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("InboxDelivery").field(self.delivery.turn()).finish()
    }
}
