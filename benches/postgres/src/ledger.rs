//! Generates the load, and checks that each record is handled once and in the order of its key.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use tokio::time::{sleep, sleep_until};

use crate::settings::Settings;

pub(crate) const KEYS: usize = 1000;
/// The key that never finishes. The ledger does not count it.
pub(crate) const BLOCKED: usize = KEYS;
const STALL: Duration = Duration::from_secs(60);

/// A record: its key, and its number within that key.
#[derive(Clone, Copy, Hash, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) key: usize,
    pub(crate) number: usize,
}

pub(crate) struct Ledger {
    sent: Counts,
    handled: Counts,
    is_broken: AtomicBool,
}

struct Counts {
    by_key: Vec<AtomicUsize>,
    all: AtomicUsize,
}

impl Entry {
    /// A JSON string of 100 bytes.
    pub(crate) fn payload(self) -> String {
        format!("\"{:04} {:09} {:x<83}\"", self.key, self.number, "")
    }

    pub(crate) fn parse(payload: &[u8]) -> Option<Self> {
        let number = |range| str::from_utf8(payload.get(range)?).ok()?.parse().ok();
        Some(Self { key: number(1..5)?, number: number(6..15)? })
    }

    /// The records of the blocked key, in batches.
    pub(crate) fn blocked(count: usize) -> impl Iterator<Item = Vec<Self>> {
        let entry = |number| Self { key: BLOCKED, number };
        (0..count).step_by(10_000).map(move |n| (n..count.min(n + 10_000)).map(entry).collect())
    }
}

impl Ledger {
    pub(crate) fn new() -> Self {
        Self { sent: Counts::new(), handled: Counts::new(), is_broken: AtomicBool::new(false) }
    }

    pub(crate) fn handle(&self, entry: Option<Entry>) {
        if !entry.is_some_and(|it| it.key < KEYS && self.handled.add(it.key) == it.number) {
            self.is_broken.store(true, SeqCst);
        }
    }

    /// Sends one record of each key, and waits until they are handled.
    pub(crate) async fn round(&self, send: impl AsyncFn(&[Entry]) -> Result<()>) -> Result<()> {
        send(&self.draw(0..KEYS)).await?;
        self.until_backlog_below(1).await
    }

    /// Sends for the duration, and waits until everything is handled. Returns the records per second.
    pub(crate) async fn drive(
        &self,
        settings: &Settings,
        send: impl AsyncFn(&[Entry]) -> Result<()>,
    ) -> Result<f64> {
        let (before, started) = (self.sent.all.load(SeqCst), Instant::now());
        // No two senders share a key, so a key's numbers are in commit order.
        let sender = async |first: usize| {
            let mut keys = (first..KEYS).step_by(settings.senders).cycle();
            for turn in (first..).step_by(settings.senders) {
                if settings.pace > 0 {
                    let due = (turn * settings.batch) as f64 / settings.pace as f64;
                    sleep_until((started + Duration::from_secs_f64(due)).into()).await;
                }
                self.until_backlog_below(settings.backlog).await?;
                if started.elapsed() >= settings.duration {
                    break;
                }
                send(&self.draw(keys.by_ref().take(settings.batch))).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..settings.senders).map(sender)).await?;
        self.until_backlog_below(1).await?;
        Ok((self.sent.all.load(SeqCst) - before) as f64 / started.elapsed().as_secs_f64())
    }

    fn draw(&self, keys: impl Iterator<Item = usize>) -> Vec<Entry> {
        keys.map(|key| Entry { key, number: self.sent.add(key) }).collect()
    }

    async fn until_backlog_below(&self, limit: usize) -> Result<()> {
        let started = Instant::now();
        loop {
            let handled = self.handled.all.load(SeqCst);
            let backlog = self.sent.all.load(SeqCst).saturating_sub(handled);
            ensure!(!self.is_broken.load(SeqCst), "a record was repeated, lost or reordered");
            if backlog < limit {
                return Ok(());
            }
            ensure!(started.elapsed() < STALL, "{backlog} records were not handled in {STALL:?}");
            sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Counts {
    fn new() -> Self {
        Self { by_key: (0..KEYS).map(|_| AtomicUsize::new(0)).collect(), all: AtomicUsize::new(0) }
    }

    /// Returns the key's count before.
    fn add(&self, key: usize) -> usize {
        let before = self.by_key[key].fetch_add(1, SeqCst);
        self.all.fetch_add(1, SeqCst);
        before
    }
}
