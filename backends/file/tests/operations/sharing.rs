//! Shared handles whose options differ.

use std::path::Path;

use futures::executor::block_on;
use procession_core::{ErrorKind, Log, Offset, Position, Record, Version};
use procession_file::{FileLog, OpenOptions};

fn options(path: &Path) -> OpenOptions {
    FileLog::open(path.join("log")).partitions(1).segment_bytes(64 << 10).record_bytes_max(8 << 10)
}

fn fill(log: &FileLog) {
    let records = (0..50).map(|_| Record::new("k", vec![7; 4000]));
    block_on(log.producer().send_many(records)).into_iter().for_each(|it| _ = it.unwrap());
}

#[test]
fn the_retention_of_an_application_applies_while_a_tool_is_the_primary() {
    let folder = tempfile::tempdir().unwrap();
    let tool = options(folder.path()).shared().open_blocking().unwrap();
    let application = options(folder.path()).retain_bytes(0).shared().open_blocking().unwrap();
    assert!(tool.is_primary());
    assert_eq!(application.cleanup_policy().retain_bytes, Some(0));
    fill(&application);
    let mut seen = Version::NEVER;
    while block_on(tool.ends(Position::Earliest)).unwrap()[0] == Offset::ZERO {
        fill(&application);
        seen = block_on(tool.changed(seen)).unwrap();
    }

    // An application that was restarted without retention keeps its records.
    block_on(application.close()).unwrap();
    let application = options(folder.path()).shared().open_blocking().unwrap();
    let earliest = block_on(application.trim()).unwrap().earliest;
    fill(&application);
    assert_eq!(block_on(application.trim()).unwrap().earliest, earliest);
}

#[test]
fn a_process_without_a_socket_does_not_take_over_from_members() {
    let folder = tempfile::tempdir().unwrap();
    let log = options(folder.path()).shared().open_blocking().unwrap();
    fill(&log);
    let mut deliveries = log.subscribe("s").stream().unwrap();
    let _running = block_on(futures::StreamExt::next(&mut deliveries)).unwrap().unwrap();
    // As if the primary had been killed while the member's process was suspended.
    std::fs::remove_file(log.path().join("lock")).unwrap();
    let error = options(folder.path()).socket(false).open_blocking().unwrap_err();
    assert!(error.kind() == ErrorKind::Locked && error.to_string().contains("\"s\""), "{error}");
}
