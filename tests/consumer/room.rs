//! Progress in a store that keeps only so many bytes of it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession::executor::GroupState;
use procession::{
    ConsumerBuilder, Epoch, Error, ErrorKind, Failure, Key, Log, Offset, OffsetStore, Partition,
    Policy, Progress, Summary, Turn, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};

use crate::support::hooked::Hooked;
use crate::support::{Virtual, fill};

const BYTES_MAX: usize = 200;

/// Refuses progress above `BYTES_MAX`, as a broker does, and notes the `longest` that it accepted.
fn narrow(longest: Arc<Mutex<usize>>) -> Hooked<MemoryStore> {
    Hooked::new(MemoryStore::new()).on_commit(move |store, batch| {
        for bytes in batch.iter().map(|commit| commit.progress.to_bytes().len()) {
            if bytes > BYTES_MAX {
                let error = Error::new(ErrorKind::TooLarge, format!("commit {bytes} bytes"));
                return Box::pin(std::future::ready(Err(error)));
            }
            let mut longest = longest.lock().unwrap();
            *longest = bytes.max(*longest);
        }
        store.commit(batch)
    })
}

/// Goal: however records end, the store can keep what is committed, a person is warned once, and
/// everything is handled. Method: of two thousand groups every second one fails for a while,
/// and the very first record takes a minute.
#[test]
fn progress_fits_into_its_store_and_a_warning_comes_at_half() {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    let longest = Arc::default();
    let store = narrow(Arc::clone(&longest));
    let warnings = Arc::new(Mutex::new(Vec::new()));
    let heard = Arc::clone(&warnings);
    world.block_on(async {
        fill(log.clone(), (0..2_000).map(|n| (format!("g{n}"), String::new()))).await;
        let clock = world.clone();
        let consumer = ConsumerBuilder::new("test", log.clone(), store.clone())
            .runtime(world.clone())
            .workers(1)
            .progress_bytes_max(BYTES_MAX)
            .on_warning(move |warning| heard.lock().unwrap().push(warning.clone()))
            .until_end()
            .build()
            .unwrap();
        let handle = consumer.handle();
        let run = consumer.run(move |turn: Turn| {
            let clock = clock.clone();
            async move {
                match turn.offset().get() {
                    0 => clock.sleep(Duration::from_secs(60)).await,
                    n if n.is_multiple_of(2) && turn.attempt() < 6 => {
                        return Err(Error::new(ErrorKind::Unavailable, "call the service"));
                    }
                    _ => {}
                }
                Ok(())
            }
        });
        let watch = async {
            world.sleep(Duration::from_secs(2)).await;
            // The last but one of those that were read: nothing more is, while any waits for room.
            let explain = handle.explain("g510").unwrap();
            assert_eq!(explain.state, GroupState::Aside);
            let expected = "waiting because the partition's progress is at its size limit";
            assert!(explain.to_string().starts_with(expected), "{explain}");
        };
        assert_eq!(futures::join!(run, watch).0.unwrap().records_done, 2_000);
    });
    let longest = *longest.lock().unwrap();
    assert!(longest > BYTES_MAX / 2, "{longest} bytes: the limit was never near");
    let warnings = warnings.lock().unwrap();
    let of_progress: Vec<_> =
        warnings.iter().filter(|w| matches!(w, Warning::ProgressGrows { .. })).collect();
    let [Warning::ProgressGrows { next, bytes, bytes_max: BYTES_MAX, .. }] = of_progress[..] else {
        panic!("{of_progress:?}")
    };
    assert_eq!(*next, Offset::ZERO);
    assert!((BYTES_MAX / 2..=BYTES_MAX).contains(bytes), "{bytes}");
    let key =
        Key { subscription: "test".into(), log: log.info().uuid, partition: Partition::new(0) };
    let progress = world.block_on(store.claim(&key, Epoch::FIRST, None)).unwrap().unwrap().1;
    assert_eq!(progress, Progress::at(Offset::new(2_000)));
}

/// Goal: groups that are blocked keep the others of their partition waiting no longer than somebody
/// wants, also if it is the progress that they fill. Method: of two thousand groups every second one
/// is blocked, which is far more holes than the store can keep.
#[test]
fn groups_that_fill_the_progress_are_parked_if_somebody_said_where() {
    let waits = crowded(|builder| builder);
    assert!(waits.records_done < 200, "the others of its partition wait with them: {waits:?}");
    assert_eq!(waits.records_parked, 0);
    let parked = MemoryLog::new(1);
    let parks = crowded(|builder| builder.park_when_full(parked.clone()));
    assert_eq!(parks.records_done, 1_000, "{parks:?}");
    assert!(parks.records_parked < 1_000, "no more than need be: {parks:?}");
    assert_eq!(parks.records_parked + parks.groups_blocked as u64, 1_000);
}

/// What a minute comes to in which every second group fails permanently, one place being there to run.
fn crowded(build: impl Fn(ConsumerBuilder) -> ConsumerBuilder) -> Summary {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    let store = narrow(Arc::default());
    world.block_on(async {
        fill(log.clone(), (0..2_000).map(|n| (format!("g{n}"), String::new()))).await;
        let builder = ConsumerBuilder::new("test", log.clone(), store)
            .runtime(world.clone())
            .workers(1)
            .concurrency(1)
            .progress_bytes_max(BYTES_MAX)
            .on_exhausted(Policy::Block);
        let consumer = build(builder).build().unwrap();
        let handle = consumer.handle();
        let run = consumer.run(|turn: Turn| async move {
            match turn.offset().get().is_multiple_of(2) {
                true => Err(Failure::permanent("closed")),
                false => Ok(()),
            }
        });
        let person = async {
            world.sleep(Duration::from_secs(60)).await;
            handle.shutdown().await;
        };
        futures::join!(run, person).0.unwrap()
    })
}

/// Goal: an executor that knows no limit commits nothing that its store would refuse.
/// Method: a batch of slots in which every second record fails for a while.
#[test]
fn progress_that_is_too_long_is_committed_once_it_is_shorter() {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    let store = narrow(Arc::default());
    let run = async {
        fill(log.clone(), (0..1_000).map(|n| (format!("g{n}"), String::new()))).await;
        ConsumerBuilder::new("test", log.clone(), store.clone())
            .runtime(world.clone())
            .workers(1)
            .executor(Slots::new(SlotsOptions::new().batch(1_000, 1_000)))
            .progress_bytes_max(BYTES_MAX)
            .until_end()
            .run(|turn: Turn| async move {
                if turn.offset().get().is_multiple_of(2) && turn.attempt() < 4 {
                    return Err(Error::new(ErrorKind::Unavailable, "call the service"));
                }
                Ok(())
            })
            .await
    };
    assert_eq!(world.block_on(run).unwrap().records_done, 1_000);
    let key =
        Key { subscription: "test".into(), log: log.info().uuid, partition: Partition::new(0) };
    let progress = world.block_on(store.claim(&key, Epoch::FIRST, None)).unwrap().unwrap().1;
    assert_eq!(progress, Progress::at(Offset::new(1_000)));
}
