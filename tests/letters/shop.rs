//! A subscription whose handler fails where a test wants it to, and what became of its records.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession::{
    ConsumerBuilder, Error, Failure, Handle, Letters, Policy, Retry, Summary, Turn, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::CountAttempts;

use crate::support::{Virtual, fill};

pub(crate) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A subscription whose handler fails permanently at some records, until `fix_handler` is called.
#[derive(Clone)]
pub(crate) struct Shop {
    pub world: Virtual,
    pub log: MemoryLog,
    pub store: MemoryStore,
    /// Records that fail, as "group:payload"; with a "?" behind it, they cannot even be read.
    pub bad: Arc<Mutex<BTreeSet<String>>>,
    /// What was done, in the order in which it was.
    pub done: Arc<Mutex<Vec<String>>>,
    /// Groups that have a turn now.
    pub running: Arc<Mutex<BTreeSet<String>>>,
    pub warnings: Arc<Mutex<Vec<Warning>>>,
}

impl Shop {
    /// Three records of each of the groups a, b and c, in turn, and these are bad.
    pub(crate) fn new(bad: &[&str]) -> Self {
        let shop = Self {
            world: Virtual::new(),
            log: MemoryLog::new(2),
            store: MemoryStore::new(),
            bad: Arc::new(Mutex::new(bad.iter().map(|name| (*name).to_owned()).collect())),
            done: Arc::default(),
            running: Arc::default(),
            warnings: Arc::default(),
        };
        shop.send(0..3);
        shop
    }

    pub(crate) fn send(&self, numbers: std::ops::Range<u32>) {
        let records = numbers.flat_map(|n| ["a", "b", "c"].map(|g| (g.to_owned(), n.to_string())));
        self.world.block_on(fill(self.log.clone(), records));
    }

    pub(crate) fn fix_handler(&self) {
        self.break_at(&[]);
    }

    /// From here on these records fail, and no others.
    pub(crate) fn break_at(&self, bad: &[&str]) {
        *self.bad.lock().unwrap() = bad.iter().map(|name| (*name).to_owned()).collect();
    }

    pub(crate) fn builder(&self, policy: Policy) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        ConsumerBuilder::new("test", self.log.clone(), self.store.clone())
            .count_attempts()
            .runtime(self.world.clone())
            .workers(1)
            .retry(Retry::exponential().attempts(3).without_jitter())
            .on_exhausted(policy)
            .on_warning(move |warning| warnings.lock().unwrap().push(warning.clone()))
    }

    pub(crate) async fn handle(self, turn: Turn) -> Result<(), Failure> {
        let name = format!("{}:{}", turn.group().unwrap(), String::from_utf8_lossy(turn.payload()));
        let group = turn.group().unwrap().to_string();
        if !self.running.lock().unwrap().insert(group.clone()) {
            self.done.lock().unwrap().push(format!("{group}:beside another turn"));
        }
        let open = Open(&self, group);
        self.world.sleep(ms(5)).await;
        drop(open);
        if self.bad.lock().unwrap().contains(&name) {
            return Err(Failure::permanent("no such case"));
        }
        if self.bad.lock().unwrap().contains(&format!("{name}?")) {
            return Err(Failure::corrupt("not a number"));
        }
        self.done.lock().unwrap().push(name);
        Ok(())
    }

    /// To the end of the log, and of what was redriven.
    pub(crate) fn run(&self, policy: Policy) -> Result<Summary, Error> {
        self.run_with(self.builder(policy))
    }

    pub(crate) fn run_with(&self, builder: ConsumerBuilder) -> Result<Summary, Error> {
        let shop = self.clone();
        let run = builder.until_end().run(move |turn| shop.clone().handle(turn));
        self.world.block_on(run)
    }

    pub(crate) fn done_of(&self, group: &str) -> Vec<String> {
        let done = self.done.lock().unwrap();
        let mine = done.iter().filter_map(|name| name.strip_prefix(group)?.strip_prefix(':'));
        mine.map(str::to_owned).collect()
    }

    /// The number of warnings whose text contains `text`.
    pub(crate) fn warnings_with(&self, text: &str) -> usize {
        let warnings = self.warnings.lock().unwrap();
        warnings.iter().filter(|warning| warning.to_string().contains(text)).count()
    }

    pub(crate) fn letters(&self, log: &MemoryLog) -> Vec<String> {
        let list = self.world.block_on(Letters::new(log.clone()).list()).unwrap();
        list.iter().map(|waiting| format!("{} {}", waiting.letters, waiting.kind)).collect()
    }
}

/// A turn that runs, until it ends or is dropped.
pub(crate) struct Open<'a>(pub &'a Shop, pub String);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.running.lock().unwrap().remove(&self.1);
    }
}

/// Runs a consumer beside a person, who ends it.
pub(crate) fn beside<F: Future<Output = ()>>(
    shop: &Shop,
    builder: ConsumerBuilder,
    person: impl FnOnce(Shop, Handle) -> F,
) -> Summary {
    let consumer = builder.build().unwrap();
    let (person, own) = (person(shop.clone(), consumer.handle()), shop.clone());
    let run = consumer.run(move |turn| own.clone().handle(turn));
    shop.world.block_on(async { futures::join!(run, person).0.unwrap() })
}

pub(crate) fn refusals(shop: &Shop) -> usize {
    let warnings = shop.warnings.lock().unwrap();
    warnings.iter().filter(|warning| matches!(warning, Warning::LettersRefused { .. })).count()
}
