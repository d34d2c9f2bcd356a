//! Seeks and skips through the socket.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::*;

use super::support::{P0, append, assert_error, connect, open, outcome};
use crate::FileLog;

/// Calls `operator` while a member of "billing" hangs in its first turn.
fn beside_member(log: &FileLog, operator: impl FnOnce()) {
    let consumer = log.subscribe("billing").drain_within(Duration::ZERO).build().unwrap();
    let (handle, (started, has_started)) = (consumer.handle(), mpsc::channel());
    let member = thread::spawn(move || {
        block_on(consumer.run_local(async |_: Turn| {
            let _ = started.send(());
            futures::future::pending::<Result<(), Failure>>().await
        }))
    });
    has_started.recv().unwrap();
    operator();
    handle.request_shutdown();
    member.join().unwrap().unwrap();
}

#[test]
fn a_subscription_moves_only_while_it_has_no_members() {
    let (_parent, log) = open();
    let client = connect(log.path()).unwrap();
    (0..3).for_each(|number| _ = outcome(append(&client, number)).unwrap());
    let offsets = client.offsets("billing");
    let (seek, skip) = (offsets.seek(SeekTo::Latest), offsets.skip(P0, Offset::ZERO));
    beside_member(&log, || {
        assert_error(&block_on(seek.execute()).unwrap_err(), ErrorKind::Locked, "active members");
        assert_error(&block_on(skip.execute()).unwrap_err(), ErrorKind::Locked, "active members");
        assert_eq!(block_on(seek.dry_run()).unwrap()[0].from, Some(Offset::ZERO));
        block_on(client.offsets("other").seek(SeekTo::Latest).execute()).unwrap();
    });
    let committed = || block_on(log.offsets("billing").progress(P0)).unwrap().unwrap().next.get();
    block_on(skip.execute()).unwrap();
    assert_eq!(committed(), 1);
    block_on(seek.execute()).unwrap();
    assert_eq!(committed(), 3);
}

#[test]
fn a_member_that_joins_between_the_claim_and_the_commit_prevents_the_change() {
    let (_parent, log) = open();
    outcome(append(&log, 0)).unwrap();
    let store = connect(log.path()).unwrap().operator_store();
    let key = Key { subscription: "billing".into(), log: log.info().uuid, partition: P0 };
    let claim = |key| block_on(store.claim(key, Epoch::FIRST, Some(Offset::ZERO)));
    let (epoch, progress) = (claim(&key).unwrap().unwrap().0, Progress::at(Offset::new(1)));
    let commit = || block_on(store.commit(&[Commit { key: &key, epoch, progress: &progress }]));
    beside_member(&log, || assert_eq!(commit().unwrap_err().kind(), ErrorKind::Locked));
    assert!(matches!(commit().unwrap()[..], [Committed::Fenced(_)]));
}
