//! Visibility, order and conflicts of half messages.

use std::collections::HashSet;

use futures::executor::block_on;
use procession_core::{ErrorKind, Headers, Record};
use procession_file::disk::MemoryDisk;
use procession_spool::HalfId;

use crate::support::*;

#[test]
fn a_half_message_is_invisible_until_it_is_committed() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    let spool = open(&disk);
    let half = spool.half_messages().open_blocking().unwrap();
    let prepare = |text| block_on(half.prepare(Record::new("key", text), "token")).unwrap();
    let (committed, rolled_back) = (prepare("committed"), prepare("rolled back"));
    block_on(spool.send(Record::new("key", "sent"))).unwrap();
    target.drain(&spool);
    assert_eq!(target.texts(), ["sent"]);
    drop(half);
    let half = spool.half_messages().open_blocking().unwrap();
    target.drain(&spool);
    assert_eq!((target.records().len(), half.undecided().len()), (1, 2));
    block_on(half.rollback(rolled_back)).unwrap();
    block_on(half.commit(committed)).unwrap();
    target.drain(&spool);
    assert_eq!(target.texts(), ["sent", "committed"]);
    assert_eq!(event_id(&target.records()[1]).parse::<HalfId>().unwrap(), committed);
    assert_eq!(half.undecided(), []);
}

#[test]
fn order_is_that_of_the_calls_to_commit_even_if_their_futures_are_dropped() {
    let (spool, target) = (open(&MemoryDisk::new()), Target::new());
    let half = spool.half_messages().open_blocking().unwrap();
    let prepares = (0..200).rev().map(|n| half.prepare(numbered(n, 0), ""));
    let ids = block_on(futures::future::try_join_all(prepares)).unwrap();
    ids.iter().rev().for_each(|id| drop(half.commit(*id)));
    block_on(half.close()).unwrap();
    drop(spool.half_messages().open_blocking().unwrap());
    target.drain(&spool);
    assert_eq!((target.deduplicated(), target.records().len()), (expected(0..200), 200));
}

#[test]
fn a_repeated_decision_has_no_effect_and_a_conflicting_one_fails_also_after_a_restart() {
    let (spool, target) = (open(&MemoryDisk::new()), Target::new());
    let mut half = spool.half_messages().open_blocking().unwrap();
    let [sent, dropped] = [0, 1].map(|n| block_on(half.prepare(numbered(n, 0), "")).unwrap());
    for _ in 0..2 {
        let (first, second) = (half.commit(sent), half.rollback(sent));
        let (third, fourth) = (half.rollback(dropped), half.commit(dropped));
        block_on(first).unwrap();
        block_on(third).unwrap();
        for (result, text) in
            [(block_on(second), "already committed"), (block_on(fourth), "already rolled back")]
        {
            let error = result.unwrap_err();
            assert!(
                error.kind() == ErrorKind::Mismatch && error.to_string().contains(text),
                "{error}"
            );
        }
        block_on(half.clone().close()).unwrap();
        assert_eq!(block_on(half.commit(sent)).unwrap_err().kind(), ErrorKind::Closed);
        half = spool.half_messages().open_blocking().unwrap();
    }
    let unknown = "0".repeat(32).parse().unwrap();
    assert_eq!(block_on(half.commit(unknown)).unwrap_err().kind(), ErrorKind::NotFound);
    assert!("+0".parse::<HalfId>().is_err());
    target.drain(&spool);
    assert_eq!(target.texts(), ["0"]);
}

#[test]
fn a_message_that_the_spool_would_refuse_is_refused_before_the_transaction() {
    let disk = MemoryDisk::new();
    let half = open(&disk).half_messages().open_blocking().unwrap();
    let kind = |record| block_on(half.prepare(record, "")).unwrap_err().kind();
    assert_eq!(kind(numbered(0, 8 << 10)), ErrorKind::TooLarge);
    assert_eq!(kind(Record::from_parts(None, None, Headers::EMPTY, None)), ErrorKind::Unsupported);
    block_on(half.prepare(numbered(0, 4000), "")).unwrap();
    drop(half);
    let spool = options(&disk).record_bytes_max(2000).open_blocking().unwrap();
    assert_eq!(spool.half_messages().open_blocking().unwrap_err().kind(), ErrorKind::Config);
}

#[test]
fn one_commit_can_arrive_twice_so_the_consumer_must_deduplicate() {
    let (spool, target, mut first) = (open(&MemoryDisk::new()), Target::new(), true);
    let half = spool.half_messages().open_blocking().unwrap();
    target.script(move |_| match std::mem::take(&mut first) {
        true => Reply::Unknown { stored: true },
        false => Reply::Store,
    });
    // Equal records are different events.
    for _ in 0..2 {
        let id = block_on(half.prepare(Record::new("account", "10"), "")).unwrap();
        block_on(half.commit(id)).unwrap();
    }
    target.drain(&spool);
    let (records, mut seen) = (target.records(), HashSet::new());
    let amount = |record| text(record).parse::<u32>().unwrap();
    assert_eq!(records.iter().map(amount).sum::<u32>(), 30);
    assert_eq!(records.iter().filter(|r| seen.insert(event_id(r))).map(amount).sum::<u32>(), 20);
}

#[test]
fn a_send_is_refused_while_a_half_message_of_its_key_is_in_doubt() {
    for restarts in [false, true] {
        let (disk, target) = (MemoryDisk::new(), Target::new());
        let mut spool = open(&disk);
        let mut half = Some(spool.half_messages().open_blocking().unwrap());
        let prepare = |key| half.as_ref().unwrap().prepare(Record::new(key, "half"), "");
        let ids = ["committed", "rolled back"].map(|key| block_on(prepare(key)).unwrap());
        if restarts {
            half = None;
            block_on(spool.close()).unwrap();
            spool = open(&disk);
        }
        for id in ids {
            half.iter().for_each(|half| half.outcome_unknown(id));
        }
        let send = |key| block_on(spool.send(Record::new(key, "sent")));
        for (key, id) in ["committed", "rolled back"].into_iter().zip(ids) {
            let error = send(key).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::NotYetWritten);
            assert!(error.to_string().contains(&id.to_string()), "{error}");
        }
        send("other").unwrap();

        let half = half.unwrap_or_else(|| spool.half_messages().open_blocking().unwrap());
        block_on(half.rollback(ids[1])).unwrap();
        send("rolled back").unwrap();
        // The first send that succeeds follows the commit, wherever that is on its way to the spool.
        drop(half.commit(ids[0]));
        while send("committed").is_err() {}
        target.drain(&spool);
        let keys = target.deduplicated();
        assert_eq!(keys["committed"], ["half", "sent"]);
        assert_eq!(
            (&keys["rolled back"], &keys["other"]),
            (&vec!["sent".to_owned()], &vec!["sent".to_owned()])
        );
    }
}

#[test]
fn a_send_passes_a_half_message_in_doubt_if_overtaking_is_allowed() {
    let (spool, target) = (open(&MemoryDisk::new()), Target::new());
    let half = spool.half_messages().allow_overtaking().open_blocking().unwrap();
    half.outcome_unknown(block_on(half.prepare(Record::new("key", "half"), "")).unwrap());
    block_on(spool.send(Record::new("key", "sent"))).unwrap();
    target.drain(&spool);
    assert_eq!(target.texts(), ["sent"]);
}
