//! Appends a page to the log, so that no record is stored before its predecessor.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{
    Batch, Blame, Error, ErrorKind, GroupKey, Log, OneOrMany, Outcome, Page, Partition, Record,
    Stamp,
};

use crate::time::timeout;

/// No further batch of a page starts after this time, so that a key with many records does not delay new rows.
const PAGE_TIME: Duration = Duration::from_millis(250);
/// The interval of warnings while an append has no outcome. Kafka's delivery timeout is 5 minutes.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// What the publisher needs from its relay.
pub(super) trait Context: Sync {
    fn may_send(&self) -> bool;
    fn warn(&self, error: &Error);
}

/// The result of a page, by index. Records that are not listed stay in the outbox.
#[derive(Default)]
pub(super) struct Published {
    pub(super) stored: Vec<usize>,
    /// The log refused each of these for a reason that lies in the record.
    pub(super) refused: Vec<(usize, Error)>,
    /// The last other failure or unknown outcome.
    pub(super) failure: Option<Error>,
}

pub(super) struct Publisher {
    log: Arc<dyn Log>,
    producer_name: String,
    /// For the next numbered batch; `None` until the producer is enlisted, and after a failure.
    stamp: Option<Stamp>,
    /// The keys whose next record was refused together with others, and the number of the batch that sends it again.
    suspects: HashMap<GroupKey, u64>,
    last_batch: u64,
}

impl Publisher {
    pub(super) fn new(log: Arc<dyn Log>, outbox: &str) -> Self {
        let producer_name = format!("procession-outbox-{outbox}");
        Self { log, producer_name, stamp: None, suspects: HashMap::new(), last_batch: 0 }
    }

    pub(super) const fn suspects(&self) -> &HashMap<GroupKey, u64> {
        &self.suspects
    }

    /// Sends refused records again in at most `probes_max` batches, after the others. Later calls continue with them.
    pub(super) async fn publish(
        &mut self,
        records: &[Record],
        probes_max: usize,
        context: &impl Context,
    ) -> Published {
        let (info, mut done) = (self.log.info(), 0);
        if info.absorbs && self.gains_from_numbers(records) {
            done = self.append_numbered(records, context).await;
        }
        let mut published = Published { stored: (0..done).collect(), ..Published::default() };
        let (rest, started, mut probes) = (&records[done..], Instant::now(), 0..probes_max);
        let lanes = rest.iter().map(|record| (record.key(), record));
        let mut page = Page::new(lanes, self.log.appends_without_gaps(), info.record_bytes_max);
        if !self.suspects.is_empty() {
            page.restore_suspects(|index| self.suspects.remove(rest[index].key()?));
        }
        while context.may_send() {
            let batch = (started.elapsed() < PAGE_TIME).then(|| page.next_batch()).flatten();
            let probe = || probes.next().and_then(|_| page.next_suspects());
            let Some(batch) = batch.or_else(probe) else { break };
            let sent = self.batch(batch.iter().map(|&index| &rest[index]));
            let outcomes = self.append(sent, context).await.into_iter();
            for (index, result) in
                page.settle(&batch, outcomes.map(|it| it.blame(batch.len() == 1)))
            {
                match result {
                    Ok(()) => published.stored.push(done + index),
                    Err((Blame::Record, error)) => published.refused.push((done + index, error)),
                    Err((_, error)) => published.failure = Some(error),
                }
            }
        }
        for batch in page.into_suspects() {
            self.last_batch += 1;
            let keys = batch.into_iter().filter_map(|index| rest[index].key().cloned());
            self.suspects.extend(keys.map(|key| (key, self.last_batch)));
        }
        published
    }

    /// Whether a key has several records, and none is a suspect.
    fn gains_from_numbers(&self, records: &[Record]) -> bool {
        let mut keys = records.iter().filter_map(Record::key);
        let mut seen = HashSet::new();
        keys.clone().any(|key| !seen.insert(key))
            && (self.suspects.is_empty() || !keys.any(|key| self.suspects.contains_key(key)))
    }

    /// Sends all records at once with consecutive numbers, and returns how many are stored. The log refuses a number
    /// that would leave a gap, so those are a prefix. The caller sends the rest without numbers, which reports a
    /// failure that persists.
    async fn append_numbered(&mut self, records: &[Record], context: &impl Context) -> usize {
        if self.stamp.is_none()
            && context.may_send()
            && let Some(Ok(it)) = timeout(WARN_EVERY, self.log.enlist(&self.producer_name)).await
        {
            self.stamp =
                Some(Stamp { producer: it.producer, epoch: it.epoch, base: Some(it.next) });
        }
        let Some(stamp) = self.stamp.take_if(|_| context.may_send()) else { return 0 };
        let batch = Batch { stamp: Some(stamp), ..self.batch(records.iter()) };
        let outcomes = self.append(batch, context).await.into_iter();
        let stored = outcomes.take_while(|outcome| matches!(outcome, Outcome::Stored(_))).count();
        if stored == records.len() {
            self.stamp = Some(Stamp { base: stamp.base.map(|base| base + stored as u64), ..stamp });
        }
        stored
    }

    fn batch<'a>(&self, records: impl Iterator<Item = &'a Record>) -> Batch {
        let info = self.log.info();
        let routed = records.map(|record| {
            let key = record.key().map_or(&[][..], AsRef::as_ref);
            (Partition::new(info.router.route(key, info.partitions)), record.clone())
        });
        // The log's default for receipts may be lower, and the rows are deleted on these receipts.
        Batch { durability: Some(info.delivers), ..Batch::many(routed) }
    }

    async fn append(&self, batch: Batch, context: &impl Context) -> OneOrMany<Outcome> {
        let (mut appending, started) = (self.log.append(batch), Instant::now());
        loop {
            if let Some(outcomes) = timeout(WARN_EVERY, &mut appending).await {
                return outcomes;
            }
            let hint = format!("no receipt after {} s; still waiting", started.elapsed().as_secs());
            context.warn(&self.error(ErrorKind::Timeout).with_hint(hint));
        }
    }

    fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("append to log \"{}\"", self.log.info().name))
    }
}
