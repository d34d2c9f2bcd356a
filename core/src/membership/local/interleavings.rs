//! Shuttle tests for members that join and leave on separate threads.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{poll_fn, select};
use shuttle::future::block_on;
use shuttle::thread;

use crate::interleavings::{Quiet, Still, explore};
use crate::membership::{DrainSource, DrainState, Drained};
use crate::runtime::BoxFuture;
use crate::runtime::Runtime;
use crate::signal::{Seen, Signal};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::types::PartitionId;
use crate::{Drain, Error, Event, Inlet, LocalMembership, Membership, Subscription};

/// A drain that is already complete.
fn settled_drain() -> Drain {
    struct NoTurns;
    impl DrainSource for NoTurns {
        fn expire(&self, _: PartitionId) -> Drained {
            unreachable!("nothing is drained")
        }
        fn is_over(&self) -> bool {
            false
        }
    }
    let still = Still::new();
    Drain::new(DrainState::new(Vec::new()), Arc::new(NoTurns), still.now(), still.timer())
}

/// The owner of each partition, according to the events that the members received.
#[derive(Default)]
struct Board {
    owners: Mutex<Vec<(PartitionId, &'static str)>>,
    /// Set once each of the two members owns a partition.
    shared: AtomicBool,
    changed: Signal,
}

/// A member without turns, which releases partitions at once.
struct Member {
    name: &'static str,
    board: Arc<Board>,
}

impl Inlet for Member {
    fn event(&self, event: Event) {
        {
            let mut owners = self.board.owners.lock().unwrap();
            match event {
                Event::Assigned(partitions) => {
                    for partition in partitions {
                        let other = owners.iter().find(|(owned, _)| *owned == partition);
                        assert_eq!(other, None, "{partition} is {}'s as well", self.name);
                        owners.push((partition, self.name));
                    }
                }
                Event::Lost(partitions) => {
                    owners.retain(|(owned, owner)| {
                        !(partitions.contains(owned) && *owner == self.name)
                    });
                }
                _ => unreachable!("nothing is read here"),
            }
            if owners.len() == 2 && owners[0].1 != owners[1].1 {
                self.board.shared.store(true, Ordering::SeqCst);
            }
        }
        self.board.changed.notify();
    }

    fn revoking(&self, _: &[PartitionId], _: Duration) -> Drain {
        settled_drain()
    }

    fn settle(&self, _: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn is_over(&self) -> bool {
        false
    }
}

/// Joins, waits until each of two members owns a partition, and leaves.
fn member(membership: &LocalMembership, board: &Arc<Board>, name: &'static str) {
    let inlet = Arc::new(Member { name, board: Arc::clone(board) });
    let subscription = Subscription::new("s", vec![Quiet::new()]);
    block_on(async {
        let seat = membership.join(&subscription, inlet).await.unwrap();
        let reached = pin!(async {
            let mut seen = Seen::default();
            while !board.shared.load(Ordering::SeqCst) {
                board.changed.changed(&mut seen).await;
            }
        });
        let mut drive = seat.drive();
        select(poll_fn(|cx| drive.as_mut().poll(cx).map(|error| panic!("{error}"))), reached).await;
        board.owners.lock().unwrap().retain(|(_, owner)| *owner != name);
    });
}

/// Two members join on separate threads and share two partitions. The board panics if a partition
/// is assigned to a second owner.
#[test]
fn a_partition_is_told_to_one_member_at_a_time_on_any_schedule() {
    explore(4_000, || {
        let (membership, board) = (LocalMembership::new(), Arc::new(Board::default()));
        let second = {
            let (membership, board) = (membership.clone(), Arc::clone(&board));
            thread::spawn(move || member(&membership, &board, "second"))
        };
        member(&membership, &board, "first");
        second.join().unwrap();
    });
}
