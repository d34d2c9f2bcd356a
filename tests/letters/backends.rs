//! Each policy on each backend that needs no server, over runs that each open and close what they use:
//! a permanent failure delays no other group, and no record of its group is lost or reordered.
//!
//! The other modules cover the details, under a virtual clock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::channel::mpsc;
use futures::executor::block_on;
use futures::{SinkExt, StreamExt};
use procession::{
    ConsumerBuilder, Error, ErrorKind, Failure, FileLog, Letters, Log, Policy, Summary, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use tempfile::TempDir;

use crate::support::fill;

/// What outlives a run.
enum Storage {
    Memory { records: MemoryLog, letters: MemoryLog, store: MemoryStore },
    File(TempDir),
}

/// What came of a run: its result, and what its handler did, in order.
type Came = (Result<Summary, Error>, Vec<String>);

impl Storage {
    fn memory() -> Self {
        let (records, letters) = (MemoryLog::new(1), MemoryLog::new(1));
        Self::Memory { records, letters, store: MemoryStore::new() }.filled(0..3)
    }

    fn file() -> Self {
        Self::File(tempfile::tempdir().unwrap()).filled(0..3)
    }

    /// Records of the groups a, b and c, in turn.
    fn filled(self, numbers: std::ops::Range<u32>) -> Self {
        let records = numbers.flat_map(|n| ["a", "b", "c"].map(|g| (g.to_owned(), n.to_string())));
        self.open(async |log, _, _| fill(log, records).await);
        self
    }

    /// Opens both logs, works with them and closes them.
    fn open<T>(
        &self,
        work: impl AsyncFnOnce(Arc<dyn Log>, Arc<dyn Log>, ConsumerBuilder) -> T,
    ) -> T {
        block_on(async {
            match self {
                Self::Memory { records, letters, store } => {
                    let builder = ConsumerBuilder::new("test", records.clone(), store.clone());
                    work(Arc::new(records.clone()), Arc::new(letters.clone()), builder).await
                }
                Self::File(dir) => {
                    let open = async |name| {
                        let options = FileLog::open(dir.path().join(name)).partitions(1);
                        options.segment_bytes(4 << 20).await.unwrap()
                    };
                    let (records, letters) = (open("records").await, open("letters").await);
                    let builder = records.subscribe("test");
                    let done =
                        work(Arc::new(records.clone()), Arc::new(letters.clone()), builder).await;
                    records.close().await.unwrap();
                    letters.close().await.unwrap();
                    done
                }
            }
        })
    }

    /// To the end of what is there. The second record of group a fails permanently, and not before
    /// `others` records of other groups are done: if these waited for it, its turn would time out.
    fn fail(&self, policy: fn(Arc<dyn Log>) -> Policy, others: usize) -> Came {
        self.run(policy, Some(others))
    }

    /// The same with a handler that was rerun_fixed.
    fn rerun_fixed(&self, policy: fn(Arc<dyn Log>) -> Policy) -> Vec<String> {
        let (result, done) = self.run(policy, None);
        result.unwrap();
        done
    }

    fn run(&self, policy: fn(Arc<dyn Log>) -> Policy, others: Option<usize>) -> Came {
        let done = Arc::new(Mutex::new(Vec::new()));
        let (tell, told) = mpsc::unbounded::<()>();
        let told = Arc::new(futures::lock::Mutex::new(told));
        let effects = Arc::clone(&done);
        let handle = move |turn: Turn| {
            let group = turn.group().unwrap().to_string();
            let name = format!("{group}{}", String::from_utf8_lossy(turn.payload()));
            let (effects, mut tell, told) = (Arc::clone(&effects), tell.clone(), Arc::clone(&told));
            async move {
                if let Some(others) = others.filter(|_| name == "a1") {
                    told.lock().await.by_ref().take(others).count().await;
                    return Err(Failure::permanent("no such case"));
                }
                effects.lock().unwrap().push(name);
                if group != "a" {
                    tell.send(()).await.unwrap();
                }
                Ok(())
            }
        };
        let result = self.open(async |_, letters, builder| {
            let builder =
                builder.on_exhausted(policy(letters)).turn_timeout(Duration::from_secs(60));
            builder.until_end().run(handle).await
        });
        let done = std::mem::take(&mut *done.lock().unwrap());
        (result, done)
    }

    fn redrive(&self) -> u64 {
        self.open(async |_, letters, _| Letters::new(letters).redrive("a").await.unwrap())
    }

    fn letters(&self) -> Vec<String> {
        let list = self.open(async |_, letters, _| Letters::new(letters).list().await.unwrap());
        let line = |waits: &procession::dead_letter::GroupLetters| {
            let (group, error) =
                (waits.group.as_ref().unwrap(), waits.head.error.as_ref().unwrap());
            format!("{} of {group}: {error}", waits.letters)
        };
        list.iter().map(line).collect()
    }
}

/// What was done of a group, in order.
fn of<'a>(group: &str, done: &'a [String]) -> Vec<&'a str> {
    done.iter().map(String::as_str).filter(|name| name.starts_with(group)).collect()
}

/// Each of b and c once and in order.
fn assert_others(done: &[String]) {
    assert_eq!((of("b", done), of("c", done)), (vec!["b0", "b1", "b2"], vec!["c0", "c1", "c2"]));
}

fn stop_ends_the_run_and_the_next_one_goes_on_at_the_record(storage: &Storage) {
    let (result, first) = storage.fail(|_| Policy::Stop, 0);
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Exhausted, "{error}");
    assert_eq!(of("a", &first), ["a0"]);
    let second = storage.rerun_fixed(|_| Policy::Stop);
    assert_eq!(of("a", &second), ["a1", "a2"]);
    assert_others(&[first, second].concat());
}

fn skip_leaves_out_the_record_and_no_other(storage: &Storage) {
    let (result, done) = storage.fail(|_| Policy::Skip, 6);
    assert_eq!((result.unwrap().records_skipped, of("a", &done)), (1, vec!["a0", "a2"]));
    assert_others(&done);
    assert_eq!(storage.rerun_fixed(|_| Policy::Skip), [""; 0]);
}

fn block_holds_only_the_group_and_the_next_run_tries_it_again(storage: &Storage) {
    let (result, done) = storage.fail(|_| Policy::Block, 6);
    assert_eq!((result.unwrap().groups_blocked, of("a", &done)), (1, vec!["a0"]));
    assert_others(&done);
    assert_eq!(storage.rerun_fixed(|_| Policy::Block), ["a1", "a2"]);
}

fn dead_letter_moves_the_record_and_the_group_goes_on(storage: &Storage) {
    let (result, done) = storage.fail(Policy::DeadLetter, 6);
    assert_eq!((result.unwrap().records_dead, of("a", &done)), (1, vec!["a0", "a2"]));
    assert_others(&done);
    assert_eq!(storage.letters(), ["1 of a: permanent failure: no such case"]);
    assert_eq!(storage.redrive(), 1);
    assert_eq!(storage.rerun_fixed(Policy::DeadLetter), ["a1"]);
    assert_eq!(storage.letters(), [""; 0]);
}

fn what_follows_is_moved_too_and_comes_back_in_order(
    storage: Storage,
    policy: fn(Arc<dyn Log>) -> Policy,
) {
    let (result, done) = storage.fail(policy, 6);
    let summary = result.unwrap();
    assert_eq!((summary.records_dead + summary.records_parked, of("a", &done)), (2, vec!["a0"]));
    assert_others(&done);
    // The next run knows it before its first turn.
    let storage = storage.filled(3..4);
    let mut done = storage.rerun_fixed(policy);
    done.sort();
    assert_eq!(done, ["b3", "c3"]);
    assert_eq!(storage.letters(), ["3 of a: permanent failure: no such case"]);
    assert_eq!(storage.redrive(), 3);
    let storage = storage.filled(4..5);
    assert_eq!(of("a", &storage.rerun_fixed(policy)), ["a1", "a2", "a3", "a4"]);
    assert_eq!(storage.letters(), [""; 0]);
}

macro_rules! on {
    ($backend:ident) => {
        mod $backend {
            use super::{Policy, Storage};

            #[test]
            fn stop_ends_the_run_and_the_next_one_goes_on_at_the_record() {
                super::stop_ends_the_run_and_the_next_one_goes_on_at_the_record(
                    &Storage::$backend(),
                );
            }

            #[test]
            fn skip_leaves_out_the_record_and_no_other() {
                super::skip_leaves_out_the_record_and_no_other(&Storage::$backend());
            }

            #[test]
            fn block_holds_only_the_group_and_the_next_run_tries_it_again() {
                super::block_holds_only_the_group_and_the_next_run_tries_it_again(
                    &Storage::$backend(),
                );
            }

            #[test]
            fn dead_letter_moves_the_record_and_the_group_goes_on() {
                super::dead_letter_moves_the_record_and_the_group_goes_on(&Storage::$backend());
            }

            #[test]
            fn cascade_moves_what_follows_too_and_it_comes_back_in_order() {
                let storage = Storage::$backend();
                super::what_follows_is_moved_too_and_comes_back_in_order(storage, Policy::Cascade);
            }

            #[test]
            fn park_moves_what_follows_too_and_it_comes_back_in_order() {
                let storage = Storage::$backend();
                super::what_follows_is_moved_too_and_comes_back_in_order(storage, Policy::Park);
            }
        }
    };
}

on!(memory);
on!(file);

#[test]
fn a_record_sent_right_after_a_discard_or_release_runs() {
    for storage in [Storage::memory(), Storage::file()] {
        storage.open(async |log, parked, builder| {
            let consumer = builder.on_exhausted(Policy::Park(Arc::clone(&parked))).build().unwrap();
            let (handle, letters) = (consumer.handle(), Letters::new(Arc::clone(&parked)));
            let (ran, mut runs) = mpsc::unbounded();
            let run = consumer.run_local(async |turn: Turn| {
                match turn.payload() {
                    b"bad" => return Err(Failure::permanent("no such case")),
                    b"good" => ran.unbounded_send(turn.group().unwrap().to_string()).unwrap(),
                    _ => {}
                }
                Ok(())
            });
            let operator = async {
                let mut seen = procession::Version::NEVER;
                for number in 0..20 {
                    let key = format!("key-{number}");
                    fill(Arc::clone(&log), [(key.clone(), "bad".to_owned())]).await;
                    while letters.show(key.clone()).await.unwrap().is_empty() {
                        seen = parked.changed(seen).await.unwrap();
                    }
                    let count = match number % 2 {
                        0 => letters.discard(key.clone()).await,
                        _ => letters.bypass(key.clone()).await,
                    };
                    assert_eq!(count.unwrap(), 1);
                    fill(Arc::clone(&log), [(key.clone(), "good".to_owned())]).await;
                    assert_eq!(runs.next().await, Some(key));
                }
                handle.shutdown().await;
            };
            futures::join!(run, operator).0.unwrap();
        });
    }
}
