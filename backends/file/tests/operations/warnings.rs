//! Background failures and data loss are logged.

use std::fmt::{Debug, Write};
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use futures::executor::block_on;
use procession_file::disk::{Disk, Fault, FaultOp, MemoryDisk};
use tracing::{Event, Level, Metadata, Subscriber, field::Field, span};

use crate::support::*;

#[test]
fn an_expired_subscription_is_logged() {
    let options = small(&listen()).expire_subscriptions_after(Duration::ZERO);
    let log = options.open_blocking().unwrap();
    commit(&log, "abandoned", 0);
    block_on(log.trim()).unwrap();
    assert_logged("abandoned", "expired");
}

#[cfg(unix)]
#[test]
fn a_tool_that_takes_over_keeps_the_size_limits_and_the_lost_retention_is_logged() {
    use procession_core::{Log, Record};
    use procession_file::FileLog;

    listen();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("log");
    let options =
        FileLog::open(&path).name("restarted").record_bytes_max(2 << 20).segment_bytes(5 << 20);
    let application = options.retain_bytes(20 << 20).shared();
    let first = application.clone().open_blocking().unwrap();
    let tool = FileLog::open(&path).retain_bytes(40 << 20).shared().open_blocking().unwrap();
    drop(first);
    block_on(tool.trim()).unwrap();
    let second = application.open_blocking().unwrap();
    assert!(tool.is_primary() && second.info().record_bytes_max == 2 << 20);
    block_on(second.producer().send(Record::new("k", vec![0; 3 << 19]))).unwrap();
    assert_logged("restarted", "until it closes the log: retention;");
}

#[test]
fn trimming_unfinished_records_is_logged() {
    let log = small(&listen()).retain_bytes(0).trim_unfinished(true).open_blocking().unwrap();
    commit(&log, "lagging", 0);
    append(&log, 0..500);
    block_on(log.trim()).unwrap();
    assert_logged("lagging", "unfinished");
}

#[test]
fn a_failure_to_write_an_index_is_logged() {
    let disk = listen();
    let log = small(&disk).name("unindexed").open_blocking().unwrap();
    let kind = io::ErrorKind::PermissionDenied;
    disk.fail(Fault { op: FaultOp::Write, path: ".idx.new".into(), after: 0, kind, stays: true });
    append(&log, 0..500);
    drop(log);
    assert_logged("unindexed", "write the index");
}

#[test]
fn skipped_corruption_is_logged() {
    let disk = listen();
    append(&small(&disk).open_blocking().unwrap(), 0..1_000);
    disk.flip(Path::new("/log/00000000000000000002.seg"), 8 * 5_000);
    let open = || small(&disk).name("skipping").skip_corruption(true).open_blocking().unwrap();
    read(&open(), 0, 0, 1_000);
    assert_logged("skipping", "damaged");
    disk.unlink(Path::new("/log/00000000000000000001.seg")).unwrap();
    open();
    assert_logged("skipping", "missing");
}

/// The warnings of all tests in this process: the log's own threads emit them.
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Starts collecting warnings and returns an empty disk.
fn listen() -> MemoryDisk {
    static INSTALL: std::sync::Once = std::sync::Once::new();
    INSTALL.call_once(|| {
        tracing::subscriber::set_global_default(Collector).unwrap();
        tracing::callsite::rebuild_interest_cache();
    });
    MemoryDisk::new()
}

#[track_caller]
fn assert_logged(name: &str, words: &str) {
    let found = WARNINGS.lock().unwrap().iter().any(|w| w.contains(name) && w.contains(words));
    assert!(found, "no warning about {name} says \"{words}\"");
}

struct Collector;

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
    }
    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| write!(line, "{value:?} ").unwrap());
        WARNINGS.lock().unwrap().push(line);
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
