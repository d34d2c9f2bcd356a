//! A tower service as the handler.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use procession::{Failure, Offset, Turn};
use procession_memory::MemoryStore;

use crate::support::Virtual;
use crate::turns::{builder, filled};

/// A service that must be asked before it is called, as tower's are.
#[derive(Clone)]
struct Counted {
    asked: usize,
    calls: Arc<AtomicUsize>,
}

impl tower_service::Service<Turn> for Counted {
    type Response = usize;
    type Error = Failure;
    type Future = BoxFuture<'static, Result<usize, Failure>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        self.asked += 1;
        if self.asked == 3 {
            return Poll::Ready(Ok(()));
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn call(&mut self, turn: Turn) -> Self::Future {
        assert_eq!(self.asked, 3, "called before it was ready");
        let calls = self.calls.fetch_add(1, Ordering::SeqCst);
        Box::pin(async move {
            if turn.offset() == Offset::new(3) && turn.attempt() == 1 {
                return Err(Failure::transient("busy"));
            }
            Ok(calls)
        })
    }
}

#[test]
fn a_tower_service_is_asked_before_it_is_called_and_its_failures_are_tried_again() {
    let world = Virtual::new();
    let (log, store) = (filled(&world, 2, 5, 50), MemoryStore::new());
    let service = Counted { asked: 0, calls: Arc::default() };
    let summary = world.block_on(async {
        let builder = builder(&world, &log, &store).until_end();
        builder.run_service(service.clone()).await.unwrap()
    });
    let failed = summary.turns_failed as usize;
    assert_eq!(summary.turns_done, 50);
    assert!((1..=2).contains(&failed), "offset 3 of each partition that has one");
    assert_eq!(service.calls.load(Ordering::SeqCst), 50 + failed);
}
