//! An open that uses the state saved by a clean close gives what a scan gives.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::executor::block_on;
use procession_core::*;

use super::support::*;
use crate::disk::{Fault, FaultOp, MemoryDisk};
use crate::format::Salt;
use crate::segment::groups::Groups;
use crate::segment::shutdown::{self, CLEAN_SHUTDOWN, ShutdownState};
use crate::{FileLog, OpenOptions, RecoveryReport};

const KEYS: usize = 7;

/// The clock stands still, so that equal calls write equal bytes.
fn fixed(disk: &MemoryDisk) -> OpenOptions {
    let options = options(disk).router(Arc::new(SipRouter::new(42)));
    options.entropy(7).clock(Arc::new(TestClock::default()))
}

fn reopen(disk: &MemoryDisk) -> FileLog {
    fixed(disk).open_blocking().unwrap()
}

/// Sends one record to each key, where the router puts it.
fn round(log: &FileLog, payload: &str) -> Vec<Result<Receipt, ErrorKind>> {
    let info = log.info();
    let records = (0..KEYS).map(|n| format!("case-{n}")).map(|key| {
        (Partition::new(info.router.route(key.as_bytes(), info.partitions)), record(&key, payload))
    });
    receipts(log, Batch::many(records))
}

/// Sends the first three records of an idempotent producer, which are stored only once.
fn stamped(log: &FileLog) -> Vec<Result<Receipt, ErrorKind>> {
    let Enlisted { producer, epoch, .. } = block_on(log.enlist("outbox")).unwrap();
    let records = (0..3).map(|n| (Partition::new(0), record("row", &format!("row-{n}"))));
    let mut batch = Batch::many(records);
    batch.stamp = Some(Stamp { producer, epoch, base: Some(0) });
    receipts(log, batch)
}

fn receipts(log: &FileLog, batch: Batch) -> Vec<Result<Receipt, ErrorKind>> {
    let receipt = |outcome| match outcome {
        Outcome::Stored(receipt) => Ok(receipt),
        Outcome::Refused(_, error) | Outcome::Unknown(error) => Err(error.kind()),
        other => panic!("{other:?}"),
    };
    block_on(log.append(batch)).into_iter().map(receipt).collect()
}

/// Appends more than an open scans.
fn populate(log: &FileLog) {
    stored(log, 1, "probe", "the-first-payload");
    stamped(log);
    (0..5).for_each(|n| drop(round(log, &format!("{n:0>500}"))));
    let keyless = Record::from_parts(None, Some("no key".into()), Headers::EMPTY, None);
    receipts(log, Batch::one(Partition::new(2), keyless));
}

/// The files after `work` on a log with two segments, and a clean close.
fn closed_after(work: impl FnOnce(&FileLog, &MemoryDisk)) -> Image {
    let disk = MemoryDisk::new();
    let log = reopen(&disk);
    round(&log, "sealed");
    fill(&log, 0, "filler", 1);
    populate(&log);
    work(&log, &disk);
    block_on(log.close()).unwrap();
    image(&disk)
}

fn without(image: &Image, name: &str) -> Image {
    image.iter().filter(|(path, _)| !path.ends_with(name)).cloned().collect()
}

/// `image`, with the files of `from` that have these names.
fn mixed(image: &Image, from: &Image, names: &[&str]) -> Image {
    let is_named = |path: &Path| names.iter().any(|name| path.to_string_lossy().ends_with(name));
    let taken = from.iter().filter(|(path, _)| is_named(path));
    image.iter().filter(|(path, _)| !is_named(path)).chain(taken).cloned().collect()
}

fn damage_probe(image: &mut Image) {
    let bytes = file_of(image, "2.seg");
    let at = bytes.windows(17).position(|window| window == b"the-first-payload").unwrap();
    bytes[at] ^= 1;
}

/// Whether an open leaves the records of the newest segment unread.
fn skips_scan(image: &Image) -> bool {
    let mut image = image.clone();
    damage_probe(&mut image);
    fixed(&disk_of(&image)).open_blocking().is_ok()
}

/// Everything that depends on the state that an open recovers.
#[derive(Debug, PartialEq)]
struct Behaviour {
    report: RecoveryReport,
    records: Vec<Vec<Stored>>,
    receipts: Vec<Result<Receipt, ErrorKind>>,
    /// The checksums of the segments and indexes after further appends and a roll.
    files: Vec<(PathBuf, u32)>,
}

fn behaviour(image: &Image) -> Result<Behaviour, String> {
    let disk = disk_of(image);
    let log = fixed(&disk).open_blocking().map_err(|error| error.to_string())?;
    assert!(disk.files().iter().all(|path| !path.ends_with(CLEAN_SHUTDOWN)));
    let report = log.recovery().clone();
    let partitions = 0..log.readable_partitions().get();
    let records = partitions.map(|partition| read_from(&log, partition, 0).unwrap()).collect();
    let receipts = [stamped(&log), round(&log, "next")].concat();
    fill(&log, 0, "filler", 1);
    block_on(log.close()).unwrap();
    let mut files = disk.files();
    files.retain(|path| path.extension().is_some_and(|it| it == "seg" || it == "idx"));
    let files = files.into_iter().map(|path| (path.clone(), crc32c::crc32c(&disk.bytes(&path))));
    Ok(Behaviour { report, records, receipts, files: files.collect() })
}

#[track_caller]
fn opens_as_by_a_scan(image: &Image) -> Result<Behaviour, String> {
    let found = behaviour(image);
    assert_eq!(found, behaviour(&without(image, CLEAN_SHUTDOWN)));
    found
}

#[test]
fn a_clean_close_lets_the_open_skip_the_scan_with_the_same_result() {
    let works: [fn(&FileLog, &MemoryDisk); 5] = [
        |_, _| {},
        |log, _| assert!(block_on(log.forget_producer("outbox")).unwrap()),
        |log, _| block_on(log.resize(5)).unwrap(),
        |log, _| {
            for partitions in [5, 2] {
                block_on(log.resize(partitions)).unwrap();
                round(log, "moved");
            }
        },
        |log, disk| {
            let (op, kind) = (FaultOp::Write, io::ErrorKind::StorageFull);
            disk.fail(Fault { op, path: ".seg".into(), after: 0, kind, stays: false });
            assert!(round(log, "refused").iter().all(|it| *it == Err(ErrorKind::Full)));
        },
    ];
    for work in works {
        let closed = closed_after(work);
        // The second close saves what the first open loaded.
        let disk = disk_of(&closed);
        drop(reopen(&disk));
        for image in [closed, image(&disk)] {
            assert!(skips_scan(&image) && !skips_scan(&without(&image, CLEAN_SHUTDOWN)));
            assert!(opens_as_by_a_scan(&image).unwrap().report.clean);
        }
    }
}

#[test]
fn groups_that_moved_to_another_partition_stay_marked() {
    let image = closed_after(|log, _| {
        block_on(log.resize(5)).unwrap();
        round(log, "moved");
    });
    let [loaded, scanned] = [&image, &without(&image, CLEAN_SHUTDOWN)].map(|image| {
        let log = reopen(&disk_of(image));
        log.handles()
            .appender
            .with_groups(|groups| format!("{:?}", groups.in_current_segment().collect::<Vec<_>>()))
    });
    assert!(scanned.contains("moved: true"));
    assert_eq!(loaded, scanned);
}

#[test]
fn a_close_after_a_roll_that_was_never_written_keeps_the_sequences() {
    let image = closed_after(|log, _| {
        log.handles().appender.with_queue(|queue| assert!(queue.make_room(50 << 10)));
    });
    opens_as_by_a_scan(&image).unwrap();
}

#[test]
fn a_damaged_or_truncated_shutdown_state_is_not_used() {
    let mut image = closed_after(|_, _| {});
    let intact = file_of(&mut image, CLEAN_SHUTDOWN).clone();
    for at in (0..intact.len()).step_by(29) {
        file_of(&mut image, CLEAN_SHUTDOWN).clone_from(&intact);
        file_of(&mut image, CLEAN_SHUTDOWN)[at] ^= 1 << (at % 8);
        assert!(!skips_scan(&image), "flipped at {at}");
        *file_of(&mut image, CLEAN_SHUTDOWN) = intact[..at].to_vec();
        assert!(!skips_scan(&image), "cut at {at}");
    }
    assert!(opens_as_by_a_scan(&image).unwrap().report.clean);
    assert_eq!(fixed(&disk_of(&image)).read_only().verify_blocking(|_, _| {}).unwrap().damage, []);
}

#[test]
fn a_close_succeeds_if_the_shutdown_state_cannot_be_saved() {
    for op in [FaultOp::Create, FaultOp::TornWrite] {
        let image = closed_after(|_, disk| {
            let kind = io::ErrorKind::StorageFull;
            disk.fail(Fault { op, path: CLEAN_SHUTDOWN.into(), after: 0, kind, stays: true });
        });
        assert!(without(&image, CLEAN_SHUTDOWN) == image);
        assert!(reopen(&disk_of(&image)).recovery().clean);
    }
}

/// Version 0.1.0 neither deletes the shutdown state nor updates the checkpoint.
#[test]
fn the_shutdown_state_is_not_used_after_an_older_version_has_appended() {
    let mut closed = closed_after(|_, _| {});
    let disk = disk_of(&closed);
    let log = fixed(&disk).durability(Durability::Flushed).open_blocking().unwrap();
    round(&log, &"a".repeat(1000));
    let mut first = image(&disk);
    round(&log, "b");
    let killed = image(&disk);
    // A power cut loses the first write and keeps the second, far behind the closing mark.
    let mut torn = killed.clone();
    let end = file_of(&mut first, "2.seg").iter().rposition(|byte| *byte != 0).unwrap() + 1;
    file_of(&mut torn, "2.seg")[..end].copy_from_slice(&file_of(&mut closed, "2.seg")[..end]);
    block_on(log.close()).unwrap();
    for (image, clean) in [(killed, false), (torn, false), (image(&disk), true)] {
        let image = mixed(&image, &closed, &[CLEAN_SHUTDOWN, "checkpoint"]);
        assert_eq!(opens_as_by_a_scan(&image).unwrap().report.clean, clean);
    }
}

#[test]
fn the_shutdown_state_is_not_used_with_files_restored_from_another_time() {
    let mut backup = Image::new();
    let earlier = closed_after(|_, _| {});
    let later = closed_after(|log, disk| {
        block_on(log.backup("/copy")).unwrap();
        for (path, bytes) in image(disk) {
            let name = path.strip_prefix("/copy");
            backup.extend(name.map(|name| (Path::new(FOLDER).join(name), bytes)));
        }
        block_on(log.resize(5)).unwrap();
        round(log, "later");
    });
    assert!(!backup.is_empty() && without(&backup, CLEAN_SHUTDOWN) == backup);
    let _ = opens_as_by_a_scan(&mixed(&backup, &later, &[CLEAN_SHUTDOWN])).unwrap();
    for name in [CLEAN_SHUTDOWN, "2.seg", "meta", "checkpoint"] {
        let _ = opens_as_by_a_scan(&mixed(&later, &earlier, &[name]));
        let _ = opens_as_by_a_scan(&mixed(&earlier, &later, &[name]));
    }
    let outdated = behaviour(&mixed(&later, &earlier, &["meta"])).unwrap_err();
    assert!(outdated.contains("older than the log's last resize"), "{outdated}");
}

#[test]
fn a_truncated_segment_is_found_by_the_open_despite_the_shutdown_state() {
    let mut image = closed_after(|_, _| {});
    let end = file_of(&mut image, "2.seg").iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for size in [end - 1, end - 200, 5000] {
        let (mut cut, mut zeroed) = (image.clone(), image.clone());
        file_of(&mut cut, "2.seg").truncate(size);
        file_of(&mut zeroed, "2.seg")[size..].fill(0);
        for image in [cut, zeroed] {
            // Only the closing mark may be lost without an error.
            assert_eq!(opens_as_by_a_scan(&image).is_ok(), size == end - 1, "{size}");
        }
    }
}

#[test]
fn damage_that_the_open_does_not_read_is_reported_later() {
    let mut image = closed_after(|_, _| {});
    damage_probe(&mut image);
    let disk = disk_of(&image);
    let verified = fixed(&disk).read_only().verify_blocking(|_, _| {}).unwrap();
    assert_eq!(verified.damage.len(), 1);
    let log = reopen(&disk);
    let error = read_from(&log, 1, 0).unwrap_err();
    assert!(error.kind() == ErrorKind::Corrupt && error.to_string().contains("2.seg"), "{error}");
    assert_eq!(block_on(log.backup("/copy")).unwrap_err().kind(), ErrorKind::Corrupt);
    round(&log, "after");
    crash(log, &disk, 1);
    assert_eq!(fixed(&disk).open_blocking().unwrap_err().kind(), ErrorKind::Corrupt);

    let log = fixed(&disk_of(&image)).skip_corruption(true).open_blocking().unwrap();
    assert_eq!(log.recovery().quarantined.len(), 1);
}

#[test]
fn damage_in_a_short_segment_is_found_by_the_open() {
    let disk = MemoryDisk::new();
    let log = reopen(&disk);
    fill(&log, 0, "filler", 1);
    stored(&log, 1, "probe", "the-first-payload");
    block_on(log.close()).unwrap();
    assert!(!skips_scan(&image(&disk)));
}

#[test]
fn a_crash_at_any_step_of_a_close_or_the_next_open_and_append_loses_nothing() {
    let closed = closed_after(|_, _| {});
    for (changes, is_power_cut) in (0..).flat_map(|changes| [(changes, true), (changes, false)]) {
        let disk = disk_of(&closed);
        let log = reopen(&disk);
        let mut acknowledged = round(&log, "before");
        disk.die_after(changes, 32);
        let _ = block_on(log.close());
        let log = fixed(&disk).open_blocking();
        acknowledged.extend(log.iter().flat_map(|log| round(log, "after")));
        let is_complete = !disk.is_off();
        disk.power_off_after(0);
        drop(log);
        if is_power_cut {
            disk.crash(changes);
        } else {
            disk.heal();
        }
        let found = opens_as_by_a_scan(&image(&disk)).unwrap();
        for Receipt { partition, offset, sequence, .. } in acknowledged.into_iter().flatten() {
            let stored = &found.records[partition.get() as usize][offset.get() as usize];
            assert_eq!((stored.offset, stored.sequence), (offset, sequence), "step {changes}");
        }
        if is_complete && !is_power_cut {
            break;
        }
    }
}

/// `PROCESSION_WRITE_SHUTDOWN_FIXTURE=shutdown-v1` writes the fixture into the source tree first.
#[test]
fn opens_version_1_of_the_shutdown_state() {
    let folder = |name: &str| Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name);
    if let Ok(name) = std::env::var("PROCESSION_WRITE_SHUTDOWN_FIXTURE") {
        std::fs::create_dir_all(folder(&name)).unwrap();
        let image = closed_after(|log, _| {
            block_on(log.resize(5)).unwrap();
            round(log, "moved");
        });
        for (path, bytes) in without(&image, "spare.seg") {
            std::fs::write(folder(&name).join(path.file_name().unwrap()), bytes).unwrap();
        }
    }
    let files = std::fs::read_dir(folder("shutdown-v1")).unwrap().map(Result::unwrap);
    let read = |file: std::fs::DirEntry| {
        (Path::new(FOLDER).join(file.file_name()), std::fs::read(file.path()).unwrap())
    };
    let image: Image = files.map(read).collect();
    assert!(skips_scan(&image));
    assert!(opens_as_by_a_scan(&image).unwrap().report.clean);
}

#[test]
fn fuzz_the_shutdown_state() {
    let mut salt = Salt(0);
    let mut image = closed_after(|log, _| salt = log.handles().stream.segments()[1].salt);
    let decode = move |bytes: &[u8]| {
        let (state, groups) = ShutdownState::decode(bytes, salt)?;
        Some((state, groups.add_to(Groups::new(100, 2, Vec::new(), false))?))
    };
    let fuzzer = procession_fuzz::Fuzzer::new([file_of(&mut image, CLEAN_SHUTDOWN).clone()]);
    fuzzer.repair(move |bytes| shutdown::seal(bytes, salt)).run(move |input| {
        let Some((state, groups)) = decode(input) else { return false };
        assert_eq!(decode(&state.encode(salt, &groups)).unwrap().0, state);
        true
    });
}
