//! Routing, sequences and links across resizes.

use futures::FutureExt;

use super::*;
use crate::HistoryEnd;
use crate::tests::support::{
    crash, disk_of, fill, finish, image, key, segment_files, stored, trim,
};

#[test]
fn a_group_names_its_predecessor_across_resizes_evictions_reopens_and_index_rebuilds() {
    let mut disk = MemoryDisk::new();
    let open = |disk: &MemoryDisk| {
        let options = routed(disk).groups_max(8);
        #[cfg(feature = "lz4")]
        let options = options.compression(crate::Compression::Lz4);
        options.open_blocking().unwrap()
    };
    let (mut log, mut state, mut sent) = (open(&disk), 1_u64, 0);
    let mut random = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    // 600 partitions need a longer segment header.
    for (step, count) in [6, 16, 3, 4, 600, 1, 6, 3].into_iter().enumerate() {
        for _ in 0..4 {
            // Most keys skip some epochs.
            let keys = keys(300).filter(|_| random() < 32).collect::<Vec<_>>();
            for keys in keys.chunks(2) {
                let payload: String = (0..500).map(|_| char::from(b'!' + random() % 90)).collect();
                sent += receipts(block_on(log.append(batch(&log, keys.to_vec(), &payload)))).len();
            }
        }
        resize(&log, count);
        sent += send_round(&log, 10, "").len();
        assert_eq!(total(&check(&log)), sent);
        match step % 3 {
            0 => continue,
            1 => crash(log, &disk, step as u64),
            _ => {
                block_on(log.close()).unwrap();
                let mut files = image(&disk);
                files.retain(|(path, _)| path.extension().is_none_or(|it| it != "idx"));
                disk = disk_of(&files);
            }
        }
        log = open(&disk);
        assert_eq!(log.info().partitions.get(), count);
    }
    let groups = check(&log);
    assert_eq!(total(&groups), sent);
    assert!(segment_files(&disk).len() > 8);
    let skips = |pair: &[Seen]| pair[1].stored.routing.get() > pair[0].stored.routing.get() + 2;
    assert!(groups.values().any(|group| group.windows(2).any(skips)));
    check_history(&groups, |key| log.history(key));
    let reader = routed(&disk).read_only();
    block_on(log.close()).unwrap();
    let reader = reader.open_blocking().unwrap();
    assert_eq!(check(&reader), groups);
    check_history(&groups, |key| reader.history(key));
    assert_intact(routed(&disk));
}

#[test]
fn a_key_that_returns_to_its_first_partition_waits_for_the_one_in_between() {
    let log = routed(&MemoryDisk::new()).open_blocking().unwrap();
    let key = key_where([3, 6], |[first, second]| first != second);
    let first = send_one(&log, &key);
    resize(&log, 6);
    let away = send_one(&log, &key);
    resize(&log, 3);
    assert_eq!(send_one(&log, &key).partition, first.partition);
    let link = (away.partition, Predecessor::Record(away.offset));
    assert_eq!(check(&log)[&key][2].waits_for, Some(link));
    assert_eq!((log.info().partitions.get(), log.readable_partitions().get()), (3, 6));
}

#[test]
fn a_send_that_was_routed_before_the_resize_goes_to_the_new_partition() {
    let log = routed(&MemoryDisk::new()).open_blocking().unwrap();
    for count in [6, 2] {
        let stale = batch(&log, keys(40), "stale");
        let last = Partition::new(log.info().partitions.get() - 1);
        resize(&log, count);
        for (key, receipt) in keys(40).zip(receipts(block_on(log.append(stale)))) {
            assert_eq!(receipt.partition.get(), route(&key, count));
        }
        let keyless = Record::from_parts(None, None, Headers::EMPTY, None);
        assert!(
            receipts(block_on(log.append(Batch::one(last, keyless))))[0].partition.get() < count
        );
    }
    assert_eq!(total(&check(&log)), 80);
}

#[test]
fn records_that_wait_for_room_in_the_queue_keep_their_order_across_a_resize() {
    let (log, mut steps) = routed(&MemoryDisk::new()).open_stepped().unwrap();
    let payload = |round: usize| format!("{round:0>500}");
    let sends: Vec<_> =
        (0..20).map(|round| log.append(batch(&log, keys(10), &payload(round)))).collect();
    let mut resizing = log.resize(7);
    assert!((&mut resizing).now_or_never().is_none());
    run(&mut steps);
    resizing.now_or_never().unwrap().unwrap();
    let rounds: Vec<_> =
        sends.into_iter().map(|send| receipts(send.now_or_never().unwrap())).collect();
    for (number, key) in keys(10).enumerate() {
        let sequences = rounds.iter().map(|round| round[number].sequence.unwrap().get());
        assert!(sequences.eq(0..20));
        assert_eq!(rounds[0][number].partition.get(), route(&key, 3));
        assert_eq!(rounds[19][number].partition.get(), route(&key, 7));
    }
}

#[test]
fn concurrent_producers_and_resizes_lose_and_reorder_nothing() {
    let log = routed(&MemoryDisk::new()).open_blocking().unwrap();
    std::thread::scope(|scope| {
        let senders = [0, 1].map(|sender| {
            let producer = log.producer();
            scope.spawn(move || {
                for round in 0..60 {
                    let send =
                        |n| producer.send(record(&format!("{sender}-{n}"), &round.to_string()));
                    block_on(futures::future::try_join_all((0..20).map(send))).unwrap();
                }
            })
        });
        for round in 0..20 {
            let (first, second) =
                block_on(futures::future::join(log.resize(9), log.resize(2 + round % 5)));
            first.and(second).unwrap();
            if senders.iter().all(|sender| sender.is_finished()) {
                break;
            }
        }
    });
    let groups = check(&log);
    assert_eq!(total(&groups), 2400);
    for group in groups.values() {
        assert!(
            (0..).zip(group).all(|(n, it)| *it.stored.record.payload().unwrap() == format!("{n}"))
        );
    }
}

#[test]
fn a_repeat_that_crosses_a_resize_gets_the_original_receipt() {
    let disk = MemoryDisk::new();
    let log = routed(&disk).open_blocking().unwrap();
    let send = |log: &FileLog, count| {
        let Enlisted { producer, epoch, .. } = block_on(log.enlist("outbox")).unwrap();
        let stamp = Some(Stamp { producer, epoch, base: Some(0) });
        receipts(block_on(log.append(Batch { stamp, ..batch(log, keys(count), "") })))
    };
    let first = send(&log, 10);
    resize(&log, 8);
    let second = send(&log, 20);
    assert_eq!(second[..10], first);
    resize(&log, 2);
    crash(log, &disk, 1);
    let log = routed(&disk).open_blocking().unwrap();
    assert_eq!(send(&log, 20), second);
    assert_eq!(total(&check(&log)), 20);
}

#[test]
fn a_group_that_was_placed_without_the_router_continues_after_a_resize() {
    let log = routed(&MemoryDisk::new()).open_blocking().unwrap();
    let key = key_where([3, 6], |routes| !routes.contains(&1));
    let before = stored(&log, 1, &key, "");
    resize(&log, 6);
    assert_eq!(stored(&log, 1, &key, "").sequence, Some(Sequence::new(1)));
    assert_eq!(
        read_groups(&log)[&key][1].waits_for,
        Some((before.partition, Predecessor::Record(before.offset)))
    );
}

#[test]
fn retention_keeps_the_added_partitions_for_a_stopped_subscription() {
    let disk = MemoryDisk::new();
    let log = routed(&disk).retain_bytes(0).open_blocking().unwrap();
    (0..3).for_each(|partition| drop(finish(&log, &key(&log, "stopped", partition), 0, &[])));
    resize(&log, 6);
    let sent = fill(&log, 5, &key_where([6], |[route]| route == 5), 3).len() as u64;
    let trimmed = trim(&log);
    assert_eq!((trimmed.earliest, trimmed.pinned_by.len()), (vec![Offset::ZERO; 6], 1));
    assert_eq!(block_on(log.subscriptions()).unwrap()[0].lag(), sent);
    finish(&log, &key(&log, "stopped", 5), sent, &[]);
    assert_eq!(trim(&log).earliest[5].get(), sent - 1);
}

/// A stuck record keeps the first segment, while later ones are removed.
#[test]
fn a_record_waits_for_its_last_kept_predecessor_when_retention_removes_the_one_in_between() {
    let moves = key_where([3, 6], |routes| routes == [0, 3]);
    let filler = key_where([3, 6], |routes| routes == [1, 1]);
    for removed_before_resize in [false, true] {
        let log = routed(&MemoryDisk::new()).retain_bytes(0).open_blocking().unwrap();
        finish(&log, &key(&log, "stuck", 0), 0, &[(1, 1000)]);
        let kept = send_one(&log, &moves);
        fill(&log, 1, &filler, 1);
        if !removed_before_resize {
            resize(&log, 6);
        }
        send_one(&log, &moves);
        fill(&log, 1, &filler, 1);
        resize(&log, 6);
        send_one(&log, &moves);
        finish(&log, &key(&log, "stuck", 3), 1000, &[]);
        trim(&log);
        let group = &read_groups(&log)[&moves];
        let found: Vec<_> =
            group.iter().map(|it| (it.stored.sequence.unwrap().get(), it.waits_for)).collect();
        assert_eq!(
            found,
            [(0, None), (2, Some((kept.partition, Predecessor::Record(kept.offset))))]
        );
    }
}

#[test]
fn sequences_never_repeat_when_retention_and_eviction_forget_a_moved_group() {
    for groups_max in [1, 70, 100, 130, 1000] {
        let log = routed(&MemoryDisk::new())
            .retain_bytes(0)
            .groups_max(groups_max)
            .open_blocking()
            .unwrap();
        let mut last = send_round(&log, 60, "");
        for (round, count) in [7, 4, 9, 3, 7].into_iter().enumerate() {
            resize(&log, count);
            let receipts = send_round(&log, 60, "");
            for (before, now) in last.iter().zip(&receipts) {
                let (before, now) = (before.sequence.unwrap().get(), now.sequence.unwrap().get());
                assert!(
                    now == before + 1 || (now > before && groups_max < 1000),
                    "{before}, then {now}"
                );
            }
            last = receipts;
            fill(&log, 0, "filler", 1);
            trim(&log);
            (0..5).for_each(|n| _ = send_one(&log, &format!("evicts-{round}-{n}")));
        }
        let past = block_on(log.history("case-1").oldest_first(Budget::MAX)).unwrap();
        assert_eq!(past.end, Some(HistoryEnd::Trimmed));
    }
}
