//! Combines concurrent requests into one operation.

use std::sync::Arc;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Shared, WeakShared};

use crate::Error;
use crate::runtime::{BoxFuture, yield_now};
use crate::sync::{Mutex, lock};

type Reply<A> = oneshot::Sender<Result<A, Error>>;
/// The requests of a batch; `None` once it has started.
type Queue<Q, A> = Arc<Mutex<Option<Vec<(Q, Reply<A>)>>>>;
type Task = BoxFuture<'static, ()>;
type Batch<Q, A> = (Queue<Q, A>, WeakShared<Task>);

/// Runs one batch at a time. Requests that arrive meanwhile form the next batch.
///
/// Any caller drives its own batch and the one before it, so a caller that is dropped or no longer polled
/// delays no other.
pub(super) struct Batcher<Q, A> {
    last: Mutex<Option<Batch<Q, A>>>,
}

impl<Q: Send + 'static, A: Send + 'static> Batcher<Q, A> {
    pub(super) const fn new() -> Self {
        Self { last: Mutex::new(None) }
    }

    /// `run` returns one answer per request, in order. It is used only if this request starts a batch.
    pub(super) async fn submit(
        &self,
        request: Q,
        run: impl FnOnce(Vec<Q>) -> BoxFuture<'static, Result<Vec<A>, Error>> + Send + 'static,
    ) -> Result<A, Error> {
        let (reply, answer) = oneshot::channel();
        let batch = self.enqueue((request, reply), run);
        // Lets the other callers that are ready join the batch.
        yield_now().await;
        batch.await;
        answer.await.expect("a batch answers every request")
    }

    fn enqueue(
        &self,
        entry: (Q, Reply<A>),
        run: impl FnOnce(Vec<Q>) -> BoxFuture<'static, Result<Vec<A>, Error>> + Send + 'static,
    ) -> Shared<Task> {
        let mut last = lock(&self.last);
        let previous = last.as_ref().and_then(|(_, batch)| batch.upgrade());
        if let (Some((queue, _)), Some(batch)) = (&*last, &previous)
            && let Some(entries) = &mut *lock(queue)
        {
            entries.push(entry);
            return batch.clone();
        }
        let queue = Arc::new(Mutex::new(Some(vec![entry])));
        let entries = Arc::clone(&queue);
        let batch = async move {
            if let Some(previous) = previous {
                previous.await;
            }
            let entries = lock(&entries).take();
            let (requests, replies): (Vec<_>, Vec<_>) = entries.into_iter().flatten().unzip();
            let replies = replies.into_iter();
            match run(requests).await {
                Ok(answers) => {
                    replies.zip(answers).for_each(|(to, answer)| _ = to.send(Ok(answer)));
                }
                Err(error) => replies.for_each(|to| _ = to.send(Err(error.clone()))),
            }
        };
        let batch = batch.boxed().shared();
        *last = batch.downgrade().map(|batch| (queue, batch));
        batch
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use futures::future::{ready, try_join_all};

    use super::*;

    /// Answers each request with itself and the size of its batch.
    fn echo(requests: Vec<u8>) -> BoxFuture<'static, Result<Vec<(u8, usize)>, Error>> {
        ready(Ok(requests.iter().map(|request| (*request, requests.len())).collect())).boxed()
    }

    #[test]
    fn concurrent_requests_share_a_batch() {
        let batcher = Batcher::new();
        let answers = block_on(try_join_all((0..3).map(|n| batcher.submit(n, echo))));
        assert_eq!(answers.unwrap(), [(0, 3), (1, 3), (2, 3)]);
        assert_eq!(block_on(batcher.submit(3, echo)).unwrap(), (3, 1));
    }

    #[test]
    fn a_caller_that_is_not_polled_delays_no_other() {
        let batcher = Batcher::new();
        let slow = |requests| yield_now().then(|()| echo(requests)).boxed();
        let mut first = batcher.submit(0, slow).boxed();
        for _ in 0..2 {
            assert!(first.as_mut().now_or_never().is_none());
        }
        assert_eq!(block_on(batcher.submit(1, echo)).unwrap(), (1, 1));
        assert_eq!(block_on(first).unwrap(), (0, 1));
    }
}
