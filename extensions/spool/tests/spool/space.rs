//! Deletion, the size limit and a full disk.

use futures::executor::block_on;
use procession_core::{ErrorKind, Letters, Record};
use procession_file::disk::MemoryDisk;
use procession_spool::Spool;

use crate::support::*;

/// Forwards a full spool, and checks that it then takes several times its capacity.
fn assert_recovers(spool: &Spool, stored: usize) {
    let target = Target::new();
    let forwarder = Forwarder::start(spool, &target);
    for n in stored..4 * stored {
        wait_until(|| block_on(spool.send(numbered(n, 2048))).is_ok());
    }
    wait_until(|| target.records().len() == 4 * stored);
    forwarder.stop().unwrap();
    assert_eq!(target.deduplicated(), expected(0..4 * stored));
}

#[test]
fn a_new_spool_with_half_messages_takes_at_most_8_mib() {
    let disk = MemoryDisk::new();
    let options = Spool::open("/spool").disk(std::sync::Arc::new(disk.clone()));
    let spool = options.open_blocking().unwrap();
    block_on(spool.send(numbered(0, 2048))).unwrap();
    drop(spool.half_messages().open_blocking().unwrap());
    drop(spool);
    let bytes: u64 = ["records", "parked", "half"].map(|it| folder_bytes(&disk, it)).iter().sum();
    assert!((1..=8 << 20).contains(&bytes), "{bytes}");
}

#[test]
fn at_the_size_limit_send_is_refused_until_forwarding_frees_space() {
    let disk = MemoryDisk::new();
    let open = || options(&disk).bytes_max(6 * SEGMENT).open_blocking().unwrap();
    let (stored, error) = fill(&open());
    assert_eq!(
        (error.kind(), text(error.record().unwrap())),
        (ErrorKind::Full, stored.to_string())
    );
    assert!(error.to_string().contains("the spool has reached `bytes_max(196608)`"), "{error}");
    assert!(stored > 50 && folder_bytes(&disk, "records") <= 6 * SEGMENT, "{stored}");
    let spool = open();
    assert_eq!(block_on(spool.log().trim()).unwrap().segments, 0, "nothing was forwarded");
    assert_recovers(&spool, stored);
}

#[test]
fn on_a_full_disk_send_is_refused_until_forwarding_frees_space() {
    let disk = MemoryDisk::new();
    drop(open(&disk));
    disk.space_left(Some(3 * SEGMENT));
    let (stored, error) = fill(&open(&disk));
    assert_eq!(
        (error.kind(), text(error.record().unwrap())),
        (ErrorKind::Full, stored.to_string())
    );
    assert!(error.to_string().contains("the disk is full"), "{error}");
    assert_recovers(&open(&disk), stored);
}

#[test]
fn forwarded_and_parked_records_are_deleted_from_the_spool() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    let spool = options(&disk).bytes_max(20 * SEGMENT).open_blocking().unwrap();
    target.script(|record| {
        if text(record) == "0" { Reply::Refuse(ErrorKind::TooLarge) } else { Reply::Store }
    });
    let (stored, _) = fill(&spool);
    target.drain(&spool);
    wait_until(|| folder_bytes(&disk, "records") < 3 * SEGMENT);
    let parked = block_on(Letters::new(spool.park_log().clone()).list()).unwrap();
    assert_eq!(parked[0].letters as usize + target.records().len(), stored);
}

#[test]
fn commits_wait_for_a_full_spool_in_order_and_no_send_overtakes_them() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    let open = || {
        let spool = options(&disk).bytes_max(4 * SEGMENT).open_blocking().unwrap();
        (spool.half_messages().open_blocking().unwrap(), spool)
    };
    let (half, spool) = open();
    let (stored, _) = fill(&spool);
    // The small records would fit behind the large one.
    for (n, bytes) in (stored..).zip([7000, 0, 0, 0, 0, 0, 0]) {
        let id = block_on(half.prepare(numbered(n, bytes), "")).unwrap();
        block_on(half.commit(id)).unwrap();
        assert_eq!(block_on(half.rollback(id)).unwrap_err().kind(), ErrorKind::Mismatch);
    }
    drop((half, spool));
    let (_half, spool) = open();
    let send = || block_on(spool.send(numbered(stored + 10, 0)));
    assert!(send().unwrap_err().to_string().contains("committed half messages wait"));
    let forwarder = Forwarder::start(&spool, &target);
    wait_until(|| send().is_ok());
    let all = expected((0..stored + 7).chain([stored + 10]));
    wait_until(|| target.deduplicated().values().flatten().count() == stored + 8);
    forwarder.stop().unwrap();
    assert_eq!(target.deduplicated(), all);
}

#[test]
fn at_their_size_limit_half_messages_can_be_decided_but_not_prepared() {
    let spool = open(&MemoryDisk::new());
    let half = spool.half_messages().bytes_max(2000).open_blocking().unwrap();
    let prepare = || half.prepare(Record::new("key", ""), "");
    let results = block_on(futures::future::join_all([(); 4].map(|()| prepare())));
    assert_eq!(results[3].as_ref().unwrap_err().kind(), ErrorKind::Full);
    block_on(half.commit(*results[0].as_ref().unwrap())).unwrap();
    block_on(half.rollback(*results[2].as_ref().unwrap())).unwrap();
    assert_eq!([(); 3].map(|()| block_on(prepare()).is_ok()), [true, true, false]);
}

#[test]
fn on_a_full_disk_a_half_message_stays_undecided() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    let spool = open(&disk);
    let half = spool.half_messages().open_blocking().unwrap();
    disk.space_left(Some(0));
    let prepared = (0..).map_while(|n| block_on(half.prepare(numbered(n, 0), "")).ok());
    let ids: Vec<_> = prepared.collect();
    let refusal = |n: usize| Some((n, block_on(half.commit(ids[n])).err()?));
    let (committed, error) = (0..ids.len()).find_map(refusal).unwrap();
    assert_eq!((error.kind(), half.undecided().len()), (ErrorKind::Full, ids.len() - committed));
    disk.space_left(None);
    ids.iter().for_each(|id| block_on(half.commit(*id)).unwrap());
    target.drain(&spool);
    assert_eq!(target.deduplicated(), expected(0..ids.len()));
}

#[test]
fn an_old_undecided_message_does_not_make_the_store_grow() {
    let disk = MemoryDisk::new();
    let spool = open(&disk);
    let open = || spool.half_messages().open_blocking().unwrap();
    let half = open();
    let committed = block_on(half.prepare(numbered(0, 0), "")).unwrap();
    block_on(half.commit(committed)).unwrap();
    block_on(half.prepare(Record::new("old", "1"), "old")).unwrap();
    let old = half.undecided();
    drop(half);
    for _ in 0..10 {
        let half = open();
        for n in 0..20 {
            let id = block_on(half.prepare(numbered(n, 7000), "")).unwrap();
            block_on(half.rollback(id)).unwrap();
        }
    }
    let half = open();
    wait_until(|| folder_bytes(&disk, "half") < 7 * SEGMENT);
    assert_eq!(half.undecided(), old);
    assert_eq!(block_on(half.rollback(committed)).unwrap_err().kind(), ErrorKind::Mismatch);
}
