//! Records that a log removes are not taken for a changed `tenant` function.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::executor::block_on;
use futures::future::join;
use procession::backend::{CleanupPolicy, Emitted, TransactionalStore};
use procession::{Commit, Committed, OffsetStore, Output, Position, Progress, Retry, Want};
use procession_testkit::CountAttempts;
use procession_testkit::sleep;

use super::*;
use crate::common::long_back_off;
use crate::support::fill;
use crate::support::hooked::Hooked;

const FIRST: Partition = Partition::new(0);

/// Keys look like `acme/7`.
fn tenant(key: &GroupKey) -> Option<GroupKey> {
    Some(key.as_str()?.split_once('/')?.0.into())
}

/// Moves one key of `noisy` to another tenant.
fn changed(key: &GroupKey) -> Option<GroupKey> {
    if *key == "noisy/77" { Some("quiet".into()) } else { tenant(key) }
}

/// What the consumers of one subscription have done.
#[derive(Default)]
struct Runs {
    /// How often each offset has finished.
    done: RefCell<BTreeMap<u64, usize>>,
    /// Records of `noisy` wait from this offset on.
    noisy_below: Cell<u64>,
    warnings: Arc<Mutex<Vec<Warning>>>,
}

impl Runs {
    fn configure(&self, builder: ConsumerBuilder) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        builder
            .budget(SMALL)
            .retry(Retry::unlimited())
            .on_warning(move |warning| warnings.lock().unwrap().push(warning.clone()))
    }

    #[expect(clippy::unused_async, reason = "it is a handler")]
    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        let (tenant, offset) = (tenant(turn.group().unwrap()).unwrap(), turn.offset().get());
        if tenant == "stuck" || tenant == "noisy" && offset >= self.noisy_below.get() {
            return Err(long_back_off());
        }
        *self.done.borrow_mut().entry(offset).or_default() += 1;
        Ok(())
    }

    fn finished(&self) -> usize {
        self.done.borrow().len()
    }

    fn repeats(&self) -> usize {
        self.done.borrow().values().map(|runs| runs - 1).sum()
    }

    fn warned(&self, text: &str) -> Vec<String> {
        let warnings = self.warnings.lock().unwrap();
        warnings.iter().map(Warning::to_string).filter(|it| it.contains(text)).collect()
    }

    fn discards(&self) -> Vec<String> {
        self.warned("cannot be used")
    }
}

fn records(tenant: &str, count: usize, bytes: usize) -> Vec<(String, String)> {
    (0..count).map(|n| (format!("{tenant}/{}", n % 500), "x".repeat(bytes))).collect()
}

/// A file log with small segments, of which retention keeps only those that it must.
struct Retained {
    _folder: tempfile::TempDir,
    log: FileLog,
    runs: Runs,
}

impl Retained {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let options = FileLog::open(folder.path()).partitions(1).segment_bytes(64 << 10);
        let log = options.record_bytes_max(8 << 10).retain_bytes(64 << 10).open_blocking().unwrap();
        // Retention waits for a subscription only once it has progress, and the sends can overtake its first claim.
        block_on(log.offsets("test").seek(procession::SeekTo::Earliest).execute()).unwrap();
        Self { _folder: folder, log, runs: Runs::default() }
    }

    fn builder(&self) -> ConsumerBuilder {
        self.runs.configure(self.log.subscribe("test").count_attempts()).tenant("prefix", tenant)
    }

    async fn send(&self, tenant: &str, count: usize, bytes: usize) {
        fill(self.log.clone(), records(tenant, count, bytes)).await;
    }

    fn run(&self, builder: ConsumerBuilder, script: impl AsyncFnOnce()) {
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        let script = async {
            script().await;
            handle.request_shutdown();
        };
        block_on(join(consumer.run_local(|turn| self.runs.handle(turn)), script)).0.unwrap();
    }

    /// Waits until `count` records have finished and the committed progress `is_met`, and then for retention.
    async fn until(&self, count: usize, is_met: impl Fn(&Progress) -> bool) {
        let (offsets, started) = (self.log.offsets("test"), Instant::now());
        while self.runs.finished() < count
            || !offsets.progress(FIRST).await.unwrap().is_some_and(|it| is_met(&it))
        {
            let finished = self.runs.finished();
            assert!(started.elapsed() < Duration::from_secs(120), "{finished} of {count}");
            sleep(ms(5)).await;
        }
        self.log.trim().await.unwrap();
    }

    /// Finishes 1,000 records behind a stuck one, so that retention leaves a gap. Then isolates `noisy`.
    async fn isolate_behind_a_gap(&self, stuck: &str) {
        let start = self.log.ends(Position::End).await.unwrap()[0].get();
        let before = self.runs.finished();
        fill(self.log.clone(), [(stuck.to_owned(), String::new())]).await;
        self.send("quiet", 1_000, 300).await;
        let is_plain = |it: &Progress| it.isolated().is_none() && it.end().get() == start + 1_001;
        self.until(before + 1_000, is_plain).await;
        let want = Want { partition: FIRST, from: Offset::new(start + 400), max: SMALL };
        let chunks = self.log.read(&[want], SMALL).await.unwrap();
        assert!(chunks[0].records[0].offset > want.from, "retention has left no gap");
        self.runs.noisy_below.set(start);
        self.send("noisy", 9_000, 1).await;
        self.send("quiet", 50, 1).await;
        let is_isolated = |it: &Progress| it.isolated().is_some_and(|it| it.isolated_tenants() > 0);
        self.until(before + 1_050, is_isolated).await;
    }

    /// Lets `noisy` finish, which brings the number of finished records to `count`.
    fn finish(&self, builder: ConsumerBuilder, count: usize, then: impl AsyncFnOnce()) {
        self.runs.noisy_below.set(u64::MAX);
        self.run(builder, async || {
            self.until(count, |it| it.isolated().is_none()).await;
            then().await;
        });
    }
}

#[test]
fn gaps_that_retention_leaves_behind_a_stuck_key_keep_the_cursors() {
    for bytes_max in [usize::MAX, 3_000] {
        let site = Retained::new();
        let builder = || site.builder().progress_bytes_max(bytes_max);
        site.run(builder(), async || site.isolate_behind_a_gap("stuck/1").await);
        // The second isolation follows the end of the first one in the same claim.
        site.finish(builder(), 10_050, async || site.isolate_behind_a_gap("stuck/2").await);
        site.finish(builder(), 20_100, async || {});
        assert_eq!((site.runs.discards(), site.runs.repeats()), (vec![], 0));
    }
}

#[test]
fn a_skip_of_the_stuck_key_in_front_of_a_gap_keeps_the_cursors() {
    let site = Retained::new();
    site.run(site.builder(), async || site.isolate_behind_a_gap("stuck/1").await);
    block_on(site.log.offsets("test").skip(FIRST, Offset::ZERO).execute()).unwrap();
    block_on(site.log.trim()).unwrap();
    site.finish(site.builder(), 10_050, async || {});
    assert_eq!((site.runs.discards(), site.runs.repeats()), (vec![], 0));
}

#[test]
fn a_function_that_changes_under_its_name_is_noticed_beside_a_gap() {
    let site = Retained::new();
    site.run(site.builder(), async || site.isolate_behind_a_gap("stuck/1").await);
    // The repeats are at the end of the log, so they can run after the last new record.
    let repeated = async || site.until(10_050, |_| site.runs.repeats() >= 50).await;
    site.finish(site.builder().tenant("prefix", changed), 10_050, repeated);
    assert_eq!((site.runs.discards().len(), site.runs.repeats()), (1, 50));
}

#[test]
fn retention_behind_the_moving_cursor_of_a_long_backlog_keeps_the_cursors() {
    let site = Retained::new();
    // A segment has about eight of these.
    block_on(site.send("noisy", 600, 7_000));
    block_on(site.send("noisy", 30_000, 1));
    block_on(site.send("quiet", 50, 1));
    for below in [0, 431, 467, 503, 541, 577] {
        site.runs.noisy_below.set(below);
        let has_moved = |it: &Progress| it.isolated().is_some() && it.next.get() == below;
        site.run(site.builder(), async || site.until(50 + below as usize, has_moved).await);
    }
    site.finish(site.builder(), 30_650, async || {});
    assert_eq!((site.runs.discards(), site.runs.repeats()), (vec![], 0));
}

/// A log that reports a cleanup policy.
fn cleaned(change: fn(&mut CleanupPolicy)) -> Hooked<MemoryLog> {
    let mut policy = CleanupPolicy::default();
    change(&mut policy);
    Hooked::new(MemoryLog::new(1)).with_cleanup_policy(policy)
}

/// The handlers here emit nothing.
struct Transactions(MemoryStore);

#[async_trait]
impl TransactionalStore for Transactions {
    async fn commit_with(&self, batch: &[Commit<'_>], _: &[&[Emitted]]) -> Vec<Committed> {
        self.0.commit(batch).await.unwrap()
    }
}

/// A compacted log in which 200 records of `quiet` follow a backlog of `noisy`.
struct Compacted {
    world: Virtual,
    log: Hooked<MemoryLog>,
    /// The offsets that compaction has removed.
    removed: Arc<Mutex<Range<u64>>>,
    store: MemoryStore,
    runs: Runs,
}

impl Compacted {
    fn new(backlog: Vec<(String, String)>) -> Self {
        let (world, removed) = (Virtual::new(), Arc::new(Mutex::new(0..0)));
        let gap = Arc::clone(&removed);
        let log = cleaned(|it| it.compacts = true).on_read(async move |log, wants, max| {
            let mut chunks = log.read(&wants, max).await?;
            for chunk in &mut chunks {
                chunk.records.retain(|it| !gap.lock().unwrap().contains(&it.offset.get()));
            }
            Ok(chunks)
        });
        world.block_on(fill(log.clone(), backlog.into_iter().chain(records("quiet", 200, 1))));
        Self { world, log, removed, store: MemoryStore::new(), runs: Runs::default() }
    }

    fn plain(&self) -> ConsumerBuilder {
        let builder =
            ConsumerBuilder::new("test", self.log.clone(), self.store.clone()).count_attempts();
        let (store, output) = (Transactions(self.store.clone()), Output::new(MemoryLog::new(1)));
        let builder = self.runs.configure(builder).runtime(self.world.clone()).workers(1);
        builder.output(&output).exactly_once().transactions(|_| Ok(Arc::new(store)))
    }

    fn builder(&self) -> ConsumerBuilder {
        self.plain().tenant("prefix", tenant)
    }

    fn isolate(&self, builder: ConsumerBuilder) {
        let script = async |_: &Handle| self.world.sleep(ms(10_000)).await;
        run_during(&self.world, builder, |turn| self.runs.handle(turn), script);
        assert_eq!(self.runs.finished(), 200);
    }

    fn compact(&self) {
        *self.removed.lock().unwrap() = 2_010..2_190;
    }

    fn finish(&self, builder: ConsumerBuilder) -> Result<(usize, usize), Error> {
        self.runs.noisy_below.set(u64::MAX);
        self.world.block_on(builder.until_end().run_local(|turn| self.runs.handle(turn)))?;
        Ok((self.runs.finished(), self.runs.repeats()))
    }
}

#[test]
fn compaction_is_announced_at_the_start_and_named_as_the_cause_with_its_remedy() {
    let site = Compacted::new(records("noisy", 2_000, 1));
    site.isolate(site.builder());
    assert_eq!(site.runs.warned("trust_function_names").len(), 1);
    site.compact();
    let error = site.finish(site.builder()).unwrap_err();
    let text = error.to_string();
    assert_eq!(error.kind(), ErrorKind::Mismatch);
    assert!(text.contains("because compaction") && text.contains("trust_function_names"), "{text}");
}

#[test]
fn a_trusted_name_continues_after_compaction_or_a_cut_without_repeats() {
    let site = Compacted::new(records("noisy", 2_000, 1));
    let trusting = || site.builder().trust_function_names();
    site.isolate(trusting());
    site.compact();
    site.isolate(trusting());
    site.log.inner.trim(FIRST, Offset::new(700)).unwrap();
    assert_eq!(site.finish(trusting().out_of_range(OutOfRange::Earliest)).unwrap(), (1_500, 0));
    assert_eq!(site.runs.warned("trust_function_names"), [""; 0]);
}

#[test]
fn a_trusted_name_does_not_hide_a_change_that_the_checksum_proves() {
    let site = Compacted::new(records("noisy", 2_000, 1));
    site.isolate(site.builder());
    let error = site.finish(site.plain().tenant("prefix", changed).trust_function_names());
    assert!(error.unwrap_err().to_string().contains("kept its name"));
}

#[test]
fn cursors_of_record_keys_depend_on_no_tenant_function() {
    for has_tenants_before in [false, true] {
        let site = Compacted::new(vec![("noisy/1".to_owned(), String::new()); 2_000]);
        site.isolate(site.plain());
        if has_tenants_before {
            site.isolate(site.builder());
            site.compact();
        }
        assert_eq!(site.finish(site.builder()).unwrap(), (2_200, 0));
    }
}

#[test]
fn limited_retention_of_the_overflow_log_is_announced_and_named_under_exactly_once() {
    let site =
        Compacted::new((0..2_000).map(|n| (format!("noisy/{}", n % 20), "".into())).collect());
    let overflow = cleaned(|it| it.retain_for = Some(Duration::from_secs(604_800)));
    let builder = |log: &Hooked<MemoryLog>| {
        site.plain().progress_bytes_max(128).progress_overflow(log.clone())
    };
    site.isolate(builder(&overflow));
    let warnings = site.runs.warned("overflow log");
    assert!(warnings.len() == 1 && warnings[0].contains("604800s"), "{warnings:?}");

    let error = site.finish(builder(&cleaned(|_| {}))).unwrap_err();
    assert_eq!((error.kind(), site.runs.warned("overflow log")), (ErrorKind::Mismatch, warnings));
    assert!(!error.to_string().contains("previous settings"), "{error}");
}
