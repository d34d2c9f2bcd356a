//! Changing the partition count of a running log.

mod faults;
mod format;
mod links;
mod readers;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::executor::block_on;
use procession_core::*;

use super::support::{options, record, run};
use crate::disk::MemoryDisk;
use crate::{FileLog, OpenOptions};

/// Three partitions at first. The router is fixed, so that tests know where keys go.
fn routed(disk: &MemoryDisk) -> OpenOptions {
    options(disk).router(Arc::new(SipRouter::new(42)))
}

fn route(key: &str, partitions: u32) -> u32 {
    SipRouter::new(42).route(key.as_bytes(), partitions.try_into().unwrap())
}

/// A key whose partitions under these counts are accepted.
fn key_where<const N: usize>(counts: [u32; N], accepts: impl Fn([u32; N]) -> bool) -> String {
    let mut keys = (0..).map(|n| format!("case-{n}"));
    keys.find(|key| accepts(counts.map(|count| route(key, count)))).unwrap()
}

#[track_caller]
fn resize(log: &FileLog, partitions: u32) {
    block_on(log.resize(partitions)).unwrap();
}

fn batch(log: &FileLog, keys: impl IntoIterator<Item = String>, payload: &str) -> Batch {
    let count = log.info().partitions.get();
    Batch::many(
        keys.into_iter().map(|key| (Partition::new(route(&key, count)), record(&key, payload))),
    )
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|n| format!("case-{n}"))
}

#[track_caller]
fn receipts(outcomes: OneOrMany<Outcome>) -> Vec<Receipt> {
    let receipt = |outcome| match outcome {
        Outcome::Stored(receipt) => receipt,
        other => panic!("{other:?}"),
    };
    outcomes.into_iter().map(receipt).collect()
}

/// Sends one record to each of `count` keys.
#[track_caller]
fn send_round(log: &FileLog, count: usize, payload: &str) -> Vec<Receipt> {
    receipts(block_on(log.append(batch(log, keys(count), payload))))
}

#[track_caller]
fn send_one(log: &FileLog, key: &str) -> Receipt {
    receipts(block_on(log.append(batch(log, [key.to_owned()], "")))).remove(0)
}

/// A record as a consumer sees it.
#[derive(Clone, Debug, PartialEq)]
struct Seen {
    partition: Partition,
    stored: Stored,
    waits_for: Option<(Partition, Predecessor)>,
}

type Groups = BTreeMap<String, Vec<Seen>>;

/// Every record with a key, by key and sequence. The barriers are asked for only after all reads, so that some
/// have left the cache.
fn read_groups(log: &dyn Log) -> Groups {
    let [starts, ends] =
        [Position::Earliest, Position::End].map(|at| block_on(log.ends(at)).unwrap());
    assert_eq!([starts.len(), ends.len()], [log.readable_partitions().get() as usize; 2]);
    let mut chunks = Vec::new();
    for (partition, (mut from, end)) in (0..).map(Partition::new).zip(starts.into_iter().zip(ends))
    {
        while from < end {
            let want = Want { partition, from, max: Budget::new(25, 1 << 20) };
            let chunk = block_on(log.read(&[want], Budget::MAX)).unwrap().remove(0);
            from = chunk.next;
            chunks.push(chunk);
        }
    }
    let mut groups = Groups::new();
    for chunk in chunks {
        let barriers = block_on(log.barriers(&chunk)).unwrap();
        assert!(barriers.is_empty() || log.has_barriers(&chunk));
        for stored in chunk.records {
            let Some(key) = stored.record.key() else { continue };
            let key = String::from_utf8(key.as_ref().to_vec()).unwrap();
            let barrier = barriers.iter().find(|it| it.records.contains(&stored.offset));
            let waits_for = barrier.map(|it| (it.partition, it.until));
            groups.entry(key).or_default().push(Seen {
                partition: chunk.partition,
                stored,
                waits_for,
            });
        }
    }
    groups.values_mut().for_each(|group| group.sort_by_key(|seen| seen.stored.sequence));
    groups
}

/// Checks the routing epoch, partition, sequence and link of every record in a log without retention.
#[track_caller]
fn check(log: &dyn Log) -> Groups {
    let (groups, resizes) = (read_groups(log), block_on(log.resizes()).unwrap());
    let first = resizes.first().map_or(log.info().partitions, |resize| resize.from);
    for (key, group) in &groups {
        for (at, seen) in group.iter().enumerate() {
            let Seen { partition, stored, waits_for } = seen;
            let is_before = |resize: &&Resize| {
                resize.ends.get(partition.get() as usize).is_none_or(|end| *end <= stored.offset)
            };
            let epoch = resizes.iter().rfind(is_before).map(|resize| (resize.routing, resize.to));
            let (routing, count) = epoch.unwrap_or((RoutingEpoch::FIRST, first));
            assert_eq!(
                (stored.routing, partition.get()),
                (routing, route(key, count.get())),
                "{seen:?}"
            );
            assert_eq!(stored.sequence, Some(Sequence::new(at as u64)), "{seen:?}");
            let before = at.checked_sub(1).map(|at| &group[at]);
            let moved = before.filter(|before| before.partition != *partition);
            let link = moved.map(|it| (it.partition, Predecessor::Record(it.stored.offset)));
            assert_eq!(*waits_for, link, "{seen:?}");
        }
    }
    groups
}

/// Checks that the history of each group is what a full read finds.
#[track_caller]
fn check_history(groups: &Groups, history: impl Fn(&str) -> crate::History) {
    for (key, group) in groups {
        let past = block_on(history(key).oldest_first(Budget::MAX)).unwrap();
        let expected: Vec<_> = group.iter().map(|seen| seen.stored.clone()).collect();
        assert_eq!((past.records, past.end), (expected, Some(crate::HistoryEnd::First)), "{key}");
    }
}

fn total(groups: &Groups) -> usize {
    groups.values().map(Vec::len).sum()
}

#[track_caller]
fn assert_intact(options: OpenOptions) {
    let report = options.read_only().verify_blocking(|_, _| {}).unwrap();
    assert!(report.is_intact(), "{report:?}");
}
