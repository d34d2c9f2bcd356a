//! A record without a key stops the consumer, and progress does not pass it.

use std::sync::{Arc, OnceLock};

use futures::future::join;
use procession::membership::Event;
use procession::{
    AbsentKey, Budget, ErrorKind, Failure, Headers, Log, Offset, Partition, Producer, Record, Want,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::InletSpy;

use crate::common::{builder, ms, progress_of};
use crate::support::Virtual;

#[test]
fn a_chunk_that_arrives_right_after_the_rejected_record_moves_no_progress() {
    let (world, log, store, spy) =
        (Virtual::new(), MemoryLog::new(1), MemoryStore::new(), InletSpy::default());
    let claim = Arc::new(OnceLock::new());
    let assigned = Arc::clone(&claim);
    let run = (builder(&world, &log, &store).membership(spy.clone()))
        .absent_key(AbsentKey::Reject)
        .on_assigned(move |claims| _ = assigned.set(claims[0]))
        .run_local(async |_| Ok::<_, Failure>(()));
    // Kafka's poll thread delivers chunks while the consumer's own task does not run.
    let deliver = async {
        let (other, mut chunks) = (MemoryLog::new(1), Vec::new());
        let producer = Producer::builder(other.clone()).absent_key(AbsentKey::Serial).build();
        for (offset, record) in (0..)
            .zip([Record::from_parts(None, None, Headers::default(), None), Record::new("a", "")])
        {
            producer.send(record).await.unwrap();
            let want =
                Want { partition: Partition::new(0), from: Offset::new(offset), max: Budget::MAX };
            chunks.extend(other.read(&[want], Budget::MAX).await.unwrap());
        }
        // The end of an aborted transaction, or a compacted range.
        chunks[1].records.clear();
        world.sleep(ms(1_000)).await;
        for chunk in chunks {
            spy.inlet().event(Event::Records(*claim.get().unwrap(), chunk));
        }
    };
    assert_eq!(world.block_on(join(run, deliver)).0.unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(world.block_on(progress_of(&log, &store, 0)).next, Offset::ZERO);
}
