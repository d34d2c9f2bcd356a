//! Transactions over file logs. They are atomic here because a crash drops only a consumer, and not their task.

use std::sync::Arc;

use futures::FutureExt;
use futures::lock::Mutex;
use procession::backend::{Emitted, TransactionalStore};
use procession::{
    Batch, Commit, Committed, ConsumerBuilder, Epoch, Error, ErrorKind, Fence, FileLog, Key, Log,
    OffsetStore, Outcome,
};

use crate::history::Event;
use crate::scenario::Feature;
use crate::world::World;

/// Held during a transaction. It chooses those that fail.
pub(crate) type Lock = Arc<Mutex<fastrand::Rng>>;

#[derive(Clone)]
struct Transactions {
    world: Arc<World>,
    source: FileLog,
    lock: Lock,
    logs: Vec<Arc<dyn Log>>,
}

pub(crate) fn add(
    builder: ConsumerBuilder,
    world: &Arc<World>,
    source: &FileLog,
) -> ConsumerBuilder {
    let (world, source) = (Arc::clone(world), source.clone());
    let store =
        Transactions { lock: Arc::clone(&world.transaction), world, source, logs: Vec::new() };
    let builder = builder.fence(store.clone());
    builder.transactions(|logs| Ok(Arc::new(Transactions { logs: logs.to_vec(), ..store })))
}

#[async_trait::async_trait]
impl TransactionalStore for Transactions {
    async fn commit_with(&self, batch: &[Commit<'_>], outputs: &[&[Emitted]]) -> Vec<Committed> {
        let commits: Vec<_> =
            batch.iter().map(|it| (it.key.clone(), it.epoch, it.progress.clone())).collect();
        let (this, outputs) = (self.clone(), outputs.iter().map(|it| it.to_vec()).collect());
        let (sender, receiver) = futures::channel::oneshot::channel();
        let task = async move {
            let commits = commits.iter().map(|(key, epoch, progress)| Commit {
                key,
                epoch: *epoch,
                progress,
            });
            _ = sender.send(this.run(&commits.collect::<Vec<_>>(), outputs).await);
        };
        self.world.runtime.spawn(task.boxed());
        receiver.await.expect("the task ends")
    }
}

impl Transactions {
    async fn run(&self, batch: &[Commit<'_>], outputs: Vec<Vec<Emitted>>) -> Vec<Committed> {
        let mut random = self.lock.lock().await;
        let error = Error::new(ErrorKind::Unavailable, "commit");
        // The test's stream ends at a delivery whose claim is gone, and a live command at a new claim.
        let may_reclaim =
            ![Feature::Stream, Feature::Live].iter().any(|it| self.world.scenario.has(*it));
        let succeeds = outputs.iter().all(Vec::is_empty) || self.world.state().is_ending;
        let fate = if succeeds { 9 } else { random.u8(..10) };
        match fate {
            0 => {
                self.world.record(Event::Aborted);
                return vec![Committed::Aborted(error); batch.len()];
            }
            1 if may_reclaim => return vec![Committed::Unknown(error); batch.len()],
            _ => {}
        }
        let results = self.source.store().commit(batch).await.expect("no disk faults");
        let stored =
            outputs.into_iter().zip(&results).filter(|(_, it)| matches!(it, Committed::Done));
        let append = |it: Emitted| self.logs[it.log].append(Batch::one(it.partition, it.record));
        for appending in stored.flat_map(|(outputs, _)| outputs).map(append).collect::<Vec<_>>() {
            assert!(appending.await.iter().all(|it| matches!(it, Outcome::Stored(_))));
        }
        if fate == 2 && may_reclaim {
            vec![Committed::Unknown(error); batch.len()]
        } else {
            results
        }
    }
}

/// A claim waits for the transaction in flight before it reads the park log.
#[async_trait::async_trait]
impl Fence for Transactions {
    async fn raise(&self, _: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        drop(self.lock.lock().await);
        Ok(epoch)
    }
}
