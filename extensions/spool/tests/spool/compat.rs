//! Opens a copy of a stored spool. Never edit or regenerate a fixture; add one for a new format.

use std::fs;
use std::path::Path;

use futures::executor::block_on;
use procession_core::{ErrorKind, Letters, Record, Timestamp};
use procession_file::disk::{Fault, FaultOp, MemoryDisk};
use procession_spool::CheckBack;

use crate::support::*;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

fn record(text: &'static str) -> Record {
    Record::new(&[0, 255], text)
        .with_header("name", "value")
        .with_timestamp(Timestamp::from_millis(7))
}

#[test]
fn a_spool_of_format_1_keeps_its_records_and_decisions() {
    for name in ["format-1", "6162ec9"] {
        check_fixture(&Path::new(FIXTURES).join(name));
    }
}

fn check_fixture(fixture: &Path) {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    for log in ["records", "parked", "half"] {
        for file in fs::read_dir(fixture.join(log)).unwrap().map(Result::unwrap) {
            let path = Path::new("/spool").join(log).join(file.file_name());
            disk.put(&path, &fs::read(file.path()).unwrap());
        }
    }
    let spool = open(&disk);
    let half = spool.half_messages().checks_max(2).open_blocking().unwrap();
    let [undecided] = &half.unresolved()[..] else { panic!("{:?}", half.undecided()) };
    assert_eq!(
        (&undecided.token[..], undecided.checks, half.undecided().len()),
        (&b"token"[..], 2, 1)
    );
    let ids = fs::read_to_string(fixture.join("ids.txt")).unwrap();
    let ids: Vec<_> = ids.lines().map(|id| id.parse().unwrap()).collect();
    assert_eq!(block_on(half.commit(ids[0])).unwrap_err().kind(), ErrorKind::Mismatch);
    assert_eq!(block_on(half.rollback(ids[1])).unwrap_err().kind(), ErrorKind::Mismatch);
    block_on(half.commit(undecided.id)).unwrap();
    target.drain(&spool);
    let expected = ["spooled", "committed", "undecided"].into_iter().zip(&ids[1..]);
    let expected =
        expected.map(|(text, id)| record(text).with_header("procession-event-id", id.to_string()));
    assert_eq!(target.records(), expected.collect::<Vec<_>>());
    let parked = block_on(Letters::new(spool.park_log().clone()).list()).unwrap();
    assert_eq!(parked[0].group, Some("parked".into()));
}

/// Shows how the fixture was made. It writes one to `PROCESSION_SPOOL_FIXTURE`, if that is set.
#[test]
fn a_fixture_can_be_generated() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    let spool = open(&disk);
    target.script(|r| {
        if text(r) == "parked" { Reply::Refuse(ErrorKind::TooLarge) } else { Reply::Store }
    });
    for text in ["forwarded", "parked"] {
        block_on(spool.send(Record::new(text, text))).unwrap();
    }
    target.drain(&spool);
    let half = spool.half_messages().check_every(MILLI).checks_max(2).open_blocking().unwrap();
    let texts = ["rolled back", "spooled", "committed", "undecided"];
    let ids = texts.map(|text| block_on(half.prepare(record(text), "token")).unwrap());
    block_on(half.rollback(ids[0])).unwrap();
    block_on(half.commit(ids[1])).unwrap();
    let (path, kind) = ("records".to_owned(), std::io::ErrorKind::Other);
    disk.fail(Fault { op: FaultOp::Write, path, after: 0, kind, stays: true });
    block_on(half.commit(ids[2])).unwrap();
    let check_back = half.check_back(|_| async { CheckBack::Unknown });
    let checking = std::thread::spawn(|| block_on(check_back));
    wait_until(|| half.unresolved().len() == 1);
    block_on(half.close()).unwrap();
    checking.join().unwrap();
    drop(spool);
    let Some(folder) = std::env::var_os("PROCESSION_SPOOL_FIXTURE") else { return };
    // Opening recreates the files that are left out.
    for file in
        disk.files().iter().filter(|file| !file.ends_with("lock") && !file.ends_with("spare.seg"))
    {
        let path = Path::new(&folder).join(file.strip_prefix("/spool").unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, disk.bytes(file)).unwrap();
    }
    fs::write(Path::new(&folder).join("ids.txt"), ids.map(|id| format!("{id}\n")).concat())
        .unwrap();
}
