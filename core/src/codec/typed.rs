//! Handlers of values, as handlers of turns.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use pin_project_lite::pin_project;

use super::Codec;
use crate::executor::{Singly, Turn};
use crate::failure::{BoxError, Failure};

/// Turns a handler of values into a handler of turns, for [`run`](crate::Consumer::run) and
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
/// A record that cannot be decoded never reaches the handler: its turn fails as
/// [`Corrupt`](crate::Class::Corrupt), which is not tried again; the policy decides. Each attempt
/// decodes a record once.
///
/// In a turn of [several records](crate::ConsumerBuilder::batch) the handler is called for one after
/// the other, each with a turn of that one record. What it has done when one fails stays done.
/// (Unless that is a panic, or the turn is cut off: then all of them run again.) To be given them
/// together, see [`typed_batch`].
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

/// As [`typed`], for a handler that is given all values of a turn of
/// [several records](crate::ConsumerBuilder::batch) together.
///
/// If one of them cannot be decoded, the handler is given those before it; once they are done, the
/// turn fails at that record, as [`Corrupt`](crate::Class::Corrupt). The handler is never given none.
/// A count that it returns ([`Failure::after_first`]) is of what it was given.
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

/// As [`typed`], for a plain function and [`run_blocking`](crate::Consumer::run_blocking).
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
    /// A turn of a [`typed`] handler.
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
    /// A turn of a [`typed_batch`] handler.
    #[must_use = "futures do nothing unless polled"]
    pub struct TypedBatch<F> {
        // None if not even the first record could be decoded.
        #[pin]
        running: Option<F>,
        handed: u32,
        // What the turn comes to once that is done.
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
        Poll::Ready(this.end.take().expect("a future is not polled again once it is ready"))
    }
}

impl<F> fmt::Debug for TypedBatch<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedBatch").field("handed", &self.handed).finish_non_exhaustive()
    }
}
