//! One member: its heartbeats, its mail, its reads.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use procession_core::{
    Budget, Chunk, Claim, Error, Event, Inlet, Log, Offset, Partition, PartitionId, Seat, Version,
    Want,
};

use super::table::{Mail, MemberId};
use super::{SESSION, Shared};

/// The most that one read asks for.
const READ_MAX: Budget = Budget::new(64, 64 << 10);

pub(super) struct SimSeat {
    shared: Arc<Shared>,
    id: MemberId,
    log: Arc<dyn Log>,
    inlet: Arc<dyn Inlet>,
    state: Mutex<State>,
}

struct State {
    /// When the last heartbeat that was answered was sent.
    heard: Duration,
    readers: BTreeMap<Partition, Reader>,
    /// How often each partition was given or taken: a drain that is overtaken by that is over.
    news: BTreeMap<PartitionId, u64>,
    moved: u64,
    waker: Option<Waker>,
}

/// Where a claim stands.
struct Reader {
    claim: Claim,
    next: Option<Offset>,
    window: Budget,
    delivered: Budget,
}

impl SimSeat {
    pub(super) fn new(
        shared: Arc<Shared>,
        id: MemberId,
        log: Arc<dyn Log>,
        inlet: Arc<dyn Inlet>,
    ) -> Self {
        let heard = shared.world.clock.elapsed();
        let state =
            State { heard, readers: BTreeMap::new(), news: BTreeMap::new(), moved: 0, waker: None };
        Self { shared, id, log, inlet, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    // ---- Heartbeats and mail -----------------------------------------------------------------

    async fn obey(&self) {
        let clock = &self.shared.world.clock;
        let mut drains = FuturesUnordered::new();
        loop {
            let now = clock.elapsed();
            let heard = self.shared.table().hear(self.id, now);
            if heard {
                let was_live = self.live();
                self.state().heard = now;
                if !was_live {
                    self.inlet.event(Event::Live);
                }
                for mail in self.mail().await {
                    match mail {
                        Mail::Assigned(partition) => {
                            self.note(partition);
                            self.inlet.event(Event::Assigned(vec![partition]));
                        }
                        Mail::Revoked(partition) => drains.push(self.give_up(partition)),
                        Mail::Lost(partition) => {
                            self.note(partition);
                            self.let_go(partition);
                        }
                    }
                }
            }
            let beat = pin!(clock.sleep(SESSION / 4));
            let posted = pin!(self.posted());
            let woken = select(beat, posted);
            if drains.is_empty() {
                woken.await;
            } else {
                select(pin!(drains.next()), woken).await;
            }
        }
    }

    async fn mail(&self) -> Vec<Mail> {
        poll_fn(|cx| Poll::Ready(self.shared.table().mail(self.id, cx.waker()))).await
    }

    /// Resolves when it is woken, whoever did it.
    async fn posted(&self) {
        let mut polled = false;
        poll_fn(
            |_| if std::mem::replace(&mut polled, true) { Poll::Ready(()) } else { Poll::Pending },
        )
        .await;
    }

    /// In order: no new turns, wait for those that run, commit, let go.
    async fn give_up(&self, partition: PartitionId) {
        let news = self.state().news.get(&partition).copied();
        // What is open at the deadline becomes a zombie.
        let _ = self.inlet.revoking(&[partition], Duration::MAX).await;
        let _ = self.inlet.settle(&[partition]).await;
        if self.state().news.get(&partition).copied() != news {
            // Lost meanwhile, and perhaps ours again, under another claim.
            return;
        }
        self.let_go(partition);
        self.shared.table().released(self.id, partition);
        self.shared.look();
    }

    fn note(&self, partition: PartitionId) {
        *self.state().news.entry(partition).or_default() += 1;
    }

    fn let_go(&self, partition: PartitionId) {
        self.state().readers.remove(&partition.partition);
        self.inlet.event(Event::Lost(vec![partition]));
    }

    // ---- Reads -------------------------------------------------------------------------------

    async fn read(&self) -> Error {
        let (mut version, mut seen) = (Version::NEVER, 0);
        loop {
            let wants = self.wants();
            let mut moved = false;
            if !wants.is_empty() {
                let asked: Vec<Want> = wants.iter().map(|(_, want)| *want).collect();
                let chunks = match self.log.read(&asked, READ_MAX).await {
                    Ok(chunks) => chunks,
                    Err(error) => return error,
                };
                for chunk in chunks {
                    let of = |(_, want): &&(Claim, Want)| want.partition == chunk.partition;
                    if let Some((claim, _)) = wants.iter().find(of) {
                        moved |= self.deliver(*claim, chunk);
                    }
                }
            }
            if moved {
                continue;
            }
            let told = pin!(self.told(&mut seen));
            if wants.is_empty() {
                told.await;
                continue;
            }
            match select(self.log.changed(version), told).await {
                Either::Left((Ok(newer), _)) => version = newer,
                Either::Left((Err(error), _)) => return error,
                Either::Right(_) => {}
            }
        }
    }

    fn wants(&self) -> Vec<(Claim, Want)> {
        let state = self.state();
        let want = |reader: &Reader| {
            let max = reader.window.minus(reader.delivered);
            let partition = reader.claim.partition.partition;
            let want = Want { partition, from: reader.next?, max };
            (!max.is_spent()).then_some((reader.claim, want))
        };
        state.readers.values().filter_map(want).collect()
    }

    fn deliver(&self, claim: Claim, chunk: Chunk) -> bool {
        {
            let mut state = self.state();
            let Some(reader) = state.readers.get_mut(&claim.partition.partition) else {
                return false;
            };
            let Some(at) = reader.next.filter(|_| reader.claim == claim) else { return false };
            if chunk.records.is_empty() && chunk.next <= at {
                return false;
            }
            let bytes = chunk.records.iter().map(|r| r.record.size_bytes() as u64).sum();
            reader.next = Some(chunk.next);
            reader.delivered =
                reader.delivered.plus(Budget::new(chunk.records.len() as u64, bytes));
        }
        self.inlet.event(Event::Records(claim, chunk));
        true
    }

    /// Resolves when a claim was started, or may deliver more.
    async fn told(&self, seen: &mut u64) {
        poll_fn(|cx| {
            let mut state = self.state();
            if std::mem::replace(seen, state.moved) != state.moved {
                return Poll::Ready(());
            }
            state.waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    fn with_reader(&self, claim: Claim, change: impl FnOnce(&mut Reader)) {
        let waker = {
            let mut state = self.state();
            let fresh =
                || Reader { claim, next: None, window: Budget::ZERO, delivered: Budget::ZERO };
            let reader = state.readers.entry(claim.partition.partition).or_insert_with(fresh);
            if reader.claim.epoch < claim.epoch {
                *reader = fresh();
            }
            if reader.claim != claim {
                return;
            }
            change(reader);
            state.moved += 1;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[async_trait]
impl Seat for SimSeat {
    fn start(&self, claim: Claim, from: Offset) {
        self.with_reader(claim, |reader| reader.next = Some(from));
    }

    fn credit(&self, claim: Claim, window: Budget) {
        self.with_reader(claim, |reader| {
            reader.window.records = reader.window.records.max(window.records);
            reader.window.bytes = reader.window.bytes.max(window.bytes);
        });
    }

    fn live(&self) -> bool {
        let now = self.shared.world.clock.elapsed();
        now.saturating_sub(self.state().heard) <= SESSION
    }

    async fn drive(&self) -> Error {
        let obey = self.obey().map(|()| unreachable!("obeying never ends"));
        let read = self.read();
        match select(pin!(read), pin!(obey)).await {
            Either::Left((error, _)) => error,
            Either::Right((never, _)) => never,
        }
    }

    async fn leave(&self, _deadline: Instant) -> Result<(), Error> {
        self.shared.table().leave(self.id);
        self.shared.look();
        Ok(())
    }
}
