//! Adapters from handlers of decoded values to handlers of turns.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use pin_project_lite::pin_project;

use super::Codec;
use crate::executor::{Singly, Turn};
use crate::failure::{BoxError, Failure};

/// Adapts a handler of decoded values for [`run`](crate::Consumer::run) and
/// [`run_local`](crate::Consumer::run_local).
///
#[cfg_attr(feature = "json", doc = "```")]
#[cfg_attr(not(feature = "json"), doc = "```ignore")]
/// # use procession_core::*;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Order { item: String, pieces: u32 }
///
/// # async fn ship(order: Order, id: RecordId) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn f(producer: Producer, consumer: Consumer) -> Result<(), Box<dyn std::error::Error>> {
/// let order = Order { item: "lamp".into(), pieces: 2 };
/// producer.send(Record::encode("order-7", &order, &Json::new())?).await?;
///
/// consumer.run(typed(Json::new(), |order: Order, turn| async move {
///     ship(order, turn.record_id()).await
/// })).await?;
/// # Ok(()) }
/// ```
///
/// A record that cannot be decoded never reaches the handler. Its turn fails as
/// [`Corrupt`](crate::Class::Corrupt), and the policy applies without a retry. Each attempt decodes
/// the record once.
///
/// For a [batch](crate::ConsumerBuilder::batch), the handler is called for each record in order,
/// with a turn of that one record. If a call fails, the earlier records stay done; after a panic or
/// a cancellation, the whole batch runs again. Use [`typed_batch`] to receive all values at once.
pub fn typed<C, H, F, E>(codec: C, handler: H) -> impl Fn(Turn) -> Typed<C, H, F>
where
    C: Codec,
    H: Fn(C::Value, Turn) -> F,
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    let shared = Arc::new((codec, handler));
    move |turn| Typed { shared: Arc::clone(&shared), rest: turn.singly(), done: 0, running: None }
}

/// Like [`typed`], but the handler receives all values of a [batch](crate::ConsumerBuilder::batch)
/// at once.
///
/// If a record cannot be decoded, the handler receives the values before it, and the turn then
/// fails at that record as [`Corrupt`](crate::Class::Corrupt). The handler is never called with an
/// empty list. A count in [`Failure::after_first`] refers to the values that it received.
///
/// ```
/// # use std::time::Duration;
/// # use procession_core::*;
/// # async fn book(cents: Vec<u64>) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn f(builder: ConsumerBuilder, codec: impl Codec<Value = u64> + 'static) -> Result<(), Error> {
/// builder
///     .batch(100, Duration::from_millis(5))
///     .run(typed_batch(codec, |cents, _turn| async move { book(cents).await }))
///     .await?;
/// # Ok(()) }
/// ```
pub fn typed_batch<C, H, F, E>(codec: C, handler: H) -> impl Fn(Turn) -> TypedBatch<F>
where
    C: Codec,
    H: Fn(Vec<C::Value>, Turn) -> F,
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    move |turn| {
        let (values, end) = turn.decode_all(&codec);
        let handed = values.len() as u32;
        let running = (handed > 0).then(|| handler(values, turn));
        TypedBatch { running, handed, end: Some(end) }
    }
}

/// Like [`typed`], for a synchronous handler and [`run_blocking`](crate::Consumer::run_blocking).
///
/// ```
/// # use procession_core::*;
/// # fn book(cents: u64) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn f(consumer: Consumer, codec: impl Codec<Value = u64> + 'static) -> Result<(), Error> {
/// consumer.run_blocking(4, typed_blocking(codec, |cents, _turn| book(cents))).await?;
/// # Ok(()) }
/// ```
pub fn typed_blocking<C, H, E>(codec: C, handler: H) -> impl Fn(Turn) -> Result<(), Failure>
where
    C: Codec,
    H: Fn(C::Value, Turn) -> Result<(), E>,
    E: Into<BoxError>,
{
    move |turn| {
        for (done, turn) in (0..).zip(turn.singly()) {
            let value = turn.decode(&codec).map_err(|failure| failure.after_first(done))?;
            handler(value, turn).map_err(|error| Failure::within(error, done, 1))?;
        }
        Ok(())
    }
}

pin_project! {
    /// The future of a [`typed`] handler.
    ///
    /// # Cancel safety
    /// Dropping it drops the handler's future. No record of the turn counts as done.
    #[must_use = "futures do nothing unless polled"]
    pub struct Typed<C, H, F> {
        shared: Arc<(C, H)>,
        rest: Singly,
        done: u32,
        #[pin]
        running: Option<F>,
    }
}

impl<C, H, F, E> Future for Typed<C, H, F>
where
    C: Codec,
    H: Fn(C::Value, Turn) -> F,
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    type Output = Result<(), Failure>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        let (codec, handler) = &**this.shared;
        loop {
            if let Some(running) = this.running.as_mut().as_pin_mut() {
                ready!(running.poll(cx)).map_err(|error| Failure::within(error, *this.done, 1))?;
                this.running.set(None);
                *this.done += 1;
            }
            let Some(turn) = this.rest.next() else { return Poll::Ready(Ok(())) };
            let value = turn.decode(codec).map_err(|failure| failure.after_first(*this.done))?;
            this.running.set(Some(handler(value, turn)));
        }
    }
}

impl<C, H, F> fmt::Debug for Typed<C, H, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Typed").field("done", &self.done).finish_non_exhaustive()
    }
}

pin_project! {
    /// The future of a [`typed_batch`] handler.
    ///
    /// # Cancel safety
    /// Dropping it drops the handler's future. No record of the turn counts as done.
    #[must_use = "futures do nothing unless polled"]
    pub struct TypedBatch<F> {
        // `None` if the first record could not be decoded.
        #[pin]
        running: Option<F>,
        handed: u32,
        // The result of the turn if the handler succeeds.
        end: Option<Result<(), Failure>>,
    }
}

impl<F, E> Future for TypedBatch<F>
where
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    type Output = Result<(), Failure>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Some(running) = this.running.as_pin_mut() {
            ready!(running.poll(cx)).map_err(|error| Failure::within(error, 0, *this.handed))?;
        }
        Poll::Ready(this.end.take().expect("`TypedBatch` polled after it was ready"))
    }
}

impl<F> fmt::Debug for TypedBatch<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedBatch").field("handed", &self.handed).finish_non_exhaustive()
    }
}
