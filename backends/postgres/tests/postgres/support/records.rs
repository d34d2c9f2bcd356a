//! Sends, reads and consumes records.

use std::sync::{Arc, Mutex};

use procession_core::{
    BoxError, Budget, Error, Log, Partition, Position, Record, Stored, Summary, Turn, Want,
};
use procession_postgres::PostgresLog;
use sqlx::PgPool;
use tokio::task::JoinHandle;

use super::eventually;

/// Records `numbers`, spread over 20 keys. The payload is the number.
pub(crate) fn numbered(numbers: std::ops::Range<u32>) -> Vec<Record> {
    numbers.map(|n| Record::new(format!("key-{}", n % 20), n.to_string())).collect()
}

/// The statement that sends these [`numbered`] records.
pub(crate) fn send_numbered(numbers: std::ops::Range<u32>) -> String {
    let (first, last) = (numbers.start, numbers.end - 1);
    format!(
        "SELECT procession_send('orders', 'key-' || n % 20, n::TEXT) FROM generate_series({first}, {last}) n"
    )
}

pub(crate) async fn commit(pool: &PgPool, log: &PostgresLog, records: Vec<Record>) {
    let mut transaction = pool.begin().await.unwrap();
    log.send_all_in(&mut transaction, records).await.unwrap();
    transaction.commit().await.unwrap();
}

/// All records, partition by partition.
pub(crate) async fn read_all(log: &PostgresLog) -> Vec<(Partition, Stored)> {
    let mut all = Vec::new();
    for (number, mut from) in (0..).zip(log.ends(Position::Earliest).await.unwrap()) {
        let (partition, max) = (Partition::new(number), Budget::MAX);
        while let Some(chunk) = log.read(&[Want { partition, from, max }], max).await.unwrap().pop()
        {
            from = chunk.next;
            all.extend(chunk.records.into_iter().map(|stored| (partition, stored)));
        }
    }
    all
}

pub(crate) async fn payloads(log: &PostgresLog) -> Vec<String> {
    let all = read_all(log).await;
    all.iter().map(|(_, it)| String::from_utf8_lossy(it.payload()).into_owned()).collect()
}

/// The numbers that handlers have seen.
#[derive(Clone, Default)]
pub(crate) struct Seen(Arc<Mutex<Vec<u32>>>);

impl Seen {
    pub(crate) fn note(&self, turn: &Turn) {
        self.0.lock().unwrap().push(std::str::from_utf8(turn.payload()).unwrap().parse().unwrap());
    }

    pub(crate) fn consume(&self, log: &PostgresLog) -> JoinHandle<Result<Summary, Error>> {
        let (seen, builder) = (self.clone(), log.subscribe("billing"));
        tokio::spawn(builder.run(move |turn| {
            seen.note(&turn);
            async { Ok::<_, BoxError>(()) }
        }))
    }

    /// Waits for exactly these [`numbered`] records, and checks that each key's came in order. A repeat counts once.
    pub(crate) async fn expect(&self, numbers: std::ops::Range<u32>) {
        let firsts = || {
            let mut known = std::collections::HashSet::new();
            self.0.lock().unwrap().iter().copied().filter(|n| known.insert(*n)).collect::<Vec<_>>()
        };
        eventually("all records run", async || firsts().len() >= numbers.len()).await;
        let (mut seen, mut expected) = (firsts(), numbers.collect::<Vec<_>>());
        seen.sort_by_key(|n| n % 20);
        expected.sort_by_key(|n| n % 20);
        assert_eq!(seen, expected);
    }
}
