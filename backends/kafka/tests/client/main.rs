//! Producing, reading and committing: topic and client settings, errors and outages.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod changed_topics;
mod commits;
mod compat;
mod conformance;
mod errors;
mod explain;
mod foreign_topics;
mod forgetful;
mod many_topics;
mod mocked;
mod ordering_keys;
mod outages;
mod partitioners;
mod prefix;
mod properties;
mod readers;
mod reads;
mod records;
mod restarts;
mod several_topics;
mod spool;
mod store;
#[path = "../support/mod.rs"]
mod support;
mod topics;
mod upgrade;

use futures::executor::block_on;
use procession_core::{
    Batch, Budget, Error, Log, Offset, Outcome, Partition, Position, Record, Want,
};
use procession_kafka::KafkaLog;

const P0: Partition = Partition::new(0);

fn append(log: &KafkaLog, record: Record) -> Outcome {
    block_on(log.append(Batch::one(P0, record))).into_iter().next().unwrap()
}

#[track_caller]
fn store(log: &KafkaLog, record: Record) {
    if let Outcome::Refused(_, error) | Outcome::Unknown(error) = append(log, record) {
        panic!("{error:?}");
    }
}

#[track_caller]
fn refusal(outcome: Outcome) -> Error {
    match outcome {
        Outcome::Refused(_, error) => error,
        other => panic!("expected a refusal: {other:?}"),
    }
}

fn read_all(log: &KafkaLog) -> Result<Vec<Record>, Error> {
    let end = block_on(log.ends(Position::End))?[0];
    let (mut from, mut records) = (Offset::ZERO, Vec::new());
    while from < end {
        let want = Want { partition: P0, from, max: Budget::MAX };
        for chunk in block_on(log.read(&[want], Budget::MAX))? {
            from = chunk.next;
            records.extend(chunk.records.into_iter().map(|stored| stored.record));
        }
    }
    Ok(records)
}

/// Consumes to the end and returns the number of records handled.
fn consume(log: &KafkaLog) -> Result<u64, Error> {
    let consumer = log.subscribe(log.info().name.as_str()).until_end();
    Ok(block_on(consumer.run(|_| async { Ok::<_, Error>(()) }))?.records_done)
}
