//! A topic with hot and cold keys, and a handler that records what it has finished.

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{
    Batch, ConsumerBuilder, Failure, IsolatedProgress, Log, Outcome, Partition, Record, Turn,
    Warning,
};
use procession_kafka::KafkaLog;
use procession_testkit::CountAttempts;

use crate::support::{Admin, Member, PATIENCE, Site, broker, progress_in, sleep};

/// The time that a record of a hot key takes, until [`Topic::speed_up`].
const SLOW: Duration = Duration::from_millis(10);

/// The records of `hot` in [`Topic::append_backlog`]; more than an isolated group keeps in memory.
pub(crate) const HOT: usize = 15_000;
/// The other records in it.
pub(crate) const COLD: usize = 3_000;

/// Keys that begin with `hot` are slow. Clones share their state.
#[derive(Clone)]
pub(crate) struct Topic {
    pub(crate) site: Site,
    pub(crate) log: KafkaLog,
    state: Arc<Mutex<State>>,
    is_fast: Arc<AtomicBool>,
    /// Makes the hot keys fail permanently.
    pub(crate) fails: Arc<AtomicBool>,
    /// Makes them fail transiently.
    pub(crate) is_down: Arc<AtomicBool>,
}

/// Offsets by partition and key.
type Offsets = BTreeMap<(u32, String), Vec<u64>>;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) sent: Offsets,
    /// In the order in which they finished.
    pub(crate) done: Offsets,
    pub(crate) hot_done: usize,
    pub(crate) cold_done: usize,
    pub(crate) warnings: Vec<Warning>,
}

pub(crate) fn hot(records: usize) -> impl Iterator<Item = String> {
    repeat_n("hot".to_owned(), records)
}

/// Records of up to 1,000 other keys.
pub(crate) fn cold(records: usize) -> impl Iterator<Item = String> {
    (0..records).map(|n| format!("cold{}", n % 1_000))
}

impl Topic {
    pub(crate) fn new(purpose: &str, partitions: i32, config: &[(&str, &str)]) -> Self {
        let site = Site::at(broker(), purpose);
        block_on(Admin::new(&broker()).create(&site.topic, partitions, config));
        let log = KafkaLog::connect(broker(), &site.topic).connect_blocking().unwrap();
        let (state, is_fast, fails, is_down) = Default::default();
        Self { site, log, state, is_fast, fails, is_down }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn append(&self, partition: u32, keys: impl IntoIterator<Item = String>) {
        self.append_as(partition, keys, |key| Record::new(key, vec![7; 100]));
    }

    pub(crate) fn append_as(
        &self,
        partition: u32,
        keys: impl IntoIterator<Item = String>,
        record: impl Fn(String) -> Record,
    ) {
        let keys: Vec<_> = keys.into_iter().collect();
        let records = keys.iter().map(|key| (Partition::new(partition), record(key.clone())));
        let outcomes = block_on(self.log.append(Batch::many(records)));
        let mut state = self.state();
        for (key, outcome) in keys.into_iter().zip(outcomes) {
            let Outcome::Stored(receipt) = outcome else { panic!("{outcome:?}") };
            state.sent.entry((partition, key)).or_default().push(receipt.offset.get());
        }
    }

    /// [`HOT`] records of one key with [`COLD`] others between them, which would fill the commit
    /// metadata with finished ranges.
    pub(crate) fn backlog() -> impl Iterator<Item = String> {
        cold(COLD).flat_map(|key| hot(HOT / COLD).chain([key]))
    }

    pub(crate) fn append_backlog(&self, partition: u32) {
        self.append(partition, Self::backlog());
    }

    pub(crate) fn builder(&self) -> ConsumerBuilder {
        let topic = self.clone();
        let builder = self.log.subscribe(&*self.site.subscription).count_attempts();
        builder.on_warning(move |warning| topic.state().warnings.push(warning.clone()))
    }

    pub(crate) fn join(&self) -> Member {
        self.run(self.builder())
    }

    pub(crate) fn run(&self, builder: ConsumerBuilder) -> Member {
        let topic = self.clone();
        let handler = move |turn| topic.clone().handle(turn);
        Member::start(builder.build().unwrap(), |consumer| block_on(consumer.run(handler)))
    }

    pub(crate) async fn handle(self, turn: Turn) -> Result<(), Failure> {
        let key = String::from_utf8_lossy(turn.group().unwrap().as_ref()).into_owned();
        let is_hot = key.starts_with("hot");
        if is_hot && self.fails.load(Ordering::SeqCst) {
            return Err(Failure::permanent("planned"));
        }
        if is_hot && self.is_down.load(Ordering::SeqCst) {
            return Err(Failure::transient("planned"));
        }
        if is_hot && !self.is_fast.load(Ordering::SeqCst) {
            sleep(SLOW).await;
        }
        let mut state = self.state();
        *if is_hot { &mut state.hot_done } else { &mut state.cold_done } += 1;
        let group = (turn.partition().partition.get(), key);
        state.done.entry(group).or_default().push(turn.offset().get());
        Ok(())
    }

    pub(crate) fn speed_up(&self) {
        self.is_fast.store(true, Ordering::SeqCst);
    }

    /// Waits until so many cold records have finished, and returns the number of hot ones by then.
    #[track_caller]
    pub(crate) fn wait_for_cold(&self, member: &Member, records: usize) -> usize {
        member.wait("cold records", |_| self.state().cold_done >= records);
        self.state().hot_done
    }

    /// The isolated groups in a partition's commit.
    pub(crate) fn isolated(&self, partition: usize) -> Option<IsolatedProgress> {
        progress_in(&self.site.committed(partition as i32 + 1)[partition].1)?.isolated()
    }

    /// Lets the hot keys catch up, and waits until the end of every partition is committed.
    #[track_caller]
    pub(crate) fn catch_up(&self, member: &Member) {
        self.speed_up();
        let deadline = Instant::now() + PATIENCE;
        while block_on(self.log.lag(&self.site.subscription)).unwrap().iter().any(|lag| *lag > 0) {
            member.wait("running member", |_| true);
            assert!(Instant::now() < deadline, "no catch-up: {:?}", member.handle.counts());
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Asserts that every record has finished once, and in order.
    #[track_caller]
    pub(crate) fn assert_complete(&self) {
        let state = self.state();
        for (group, sent) in &state.sent {
            let done = state.done.get(group).map_or(&[][..], Vec::as_slice);
            let wrong = (0..sent.len().max(done.len())).find(|at| sent.get(*at) != done.get(*at));
            let wrong = wrong.map(|at| (sent.get(at), done.get(at)));
            assert_eq!(
                wrong, None,
                "the first (expected, finished) offsets that differ in {group:?}"
            );
        }
    }
}
