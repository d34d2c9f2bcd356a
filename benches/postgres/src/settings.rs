//! A contender and its settings, as given on the command line.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::ledger::KEYS;

#[derive(Clone, Default)]
pub(crate) struct Settings {
    pub(crate) name: String,
    /// How long records are sent.
    pub(crate) duration: Duration,
    pub(crate) senders: usize,
    /// The records in one send.
    pub(crate) batch: usize,
    /// Senders wait while this many records are not handled.
    pub(crate) backlog: usize,
    /// The records per second of all senders, or 0 for as many as possible.
    pub(crate) pace: usize,
    /// The records of another key, whose first record never finishes.
    pub(crate) blocked: usize,
    /// A peer's concurrent reads, and the records in each.
    pub(crate) readers: usize,
    pub(crate) read: usize,
    /// The interval at which a peer's table is vacuumed and analysed, or 0 to leave it to autovacuum.
    pub(crate) vacuum_ms: usize,
    /// 1 if a transaction also has an update and an insert.
    pub(crate) work: usize,
    /// The seconds of steady traffic before the measurement of `snapshot`.
    pub(crate) steady_s: usize,
    /// The logs of `idle`, each with a subscription.
    pub(crate) logs: usize,
}

impl Settings {
    /// Parses `NAME` or `NAME:SETTING=NUMBER,…`.
    pub(crate) fn parse(text: &str, duration: Duration) -> Result<Self> {
        let (name, pairs) = text.split_once(':').unwrap_or((text, ""));
        let mut it = Self { name: name.to_owned(), duration, logs: 1, ..Self::default() };
        (it.senders, it.batch, it.backlog, it.readers, it.read) = (8, 1, 20_000, 1, 1000);
        for pair in pairs.split_terminator(',') {
            let (key, value) = pair.split_once('=').context("a setting is NAME=NUMBER")?;
            *match key {
                "senders" => &mut it.senders,
                "batch" => &mut it.batch,
                "backlog" => &mut it.backlog,
                "pace" => &mut it.pace,
                "blocked" => &mut it.blocked,
                "readers" => &mut it.readers,
                "read" => &mut it.read,
                "vacuum_ms" => &mut it.vacuum_ms,
                "work" => &mut it.work,
                "logs" => &mut it.logs,
                "steady_s" => &mut it.steady_s,
                _ => bail!("there is no setting {key}; see benches/postgres/src/settings.rs"),
            } = value.parse().with_context(|| format!("{key} must be a number"))?;
        }
        let counts = [it.senders, it.batch, it.backlog, it.readers, it.read];
        ensure!(!counts.contains(&0) && it.senders <= KEYS, "{text} has a count out of range");
        Ok(it)
    }

    pub(crate) fn label(&self) -> String {
        match self.blocked {
            0 => self.name.clone(),
            records => format!("{}-behind-{records}", self.name),
        }
    }
}
