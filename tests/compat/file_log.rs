//! Opens copies of the file logs that each release wrote.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::executor::block_on;
use procession::consumer::Control;
use procession::dead_letter::{Letter, LetterKind};
use procession::file::OpenOptions;
use procession::{
    Batch, Budget, Class, ConsumerBuilder, Epoch, Failure, FileLog, GroupKey, Key, Letters, Log,
    Offset, OffsetStore, Outcome, Partition, Policy, Position, Record, Sequence, Stored,
    TenantLimits, Turn, Want,
};
use tempfile::TempDir;

use crate::support::hooked::Hooked;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/fixtures");

#[test]
fn released_logs_keep_every_record() {
    for (name, count) in [("clean", 15), ("crashed", 17)] {
        let fixture = Fixture::copy(name);
        assert_eq!(fixture.orders.recovery().clean, name == "clean");
        let max = Budget::new(100, 1 << 20);
        let want = Want { partition: Partition::new(0), from: Offset::ZERO, max };
        let records = block_on(fixture.orders.read(&[want], max)).unwrap().remove(0).records;
        assert_eq!(records.len(), count);
        for (offset, stored) in (0..15).zip(&records) {
            let key = ["ok", "blocked", "parked", "dead", "redriven"][offset as usize % 5];
            assert_eq!(stored.offset.get(), offset);
            assert_eq!(stored.sequence, Some(Sequence::new(offset / 5)));
            assert_eq!(payload(stored), format!("{key}-{}", offset / 5));
        }
    }
}

#[test]
fn released_progress_keeps_its_holes() {
    assert_eq!(Fixture::copy("clean").unfinished(0, 15), [6, 11]);
    let crashed = Fixture::copy("crashed");
    assert_eq!(crashed.unfinished(0, 17), [6, 11, 15, 16]);
    assert_eq!(crashed.unfinished(1, 2), [0, 1]);
}

#[test]
fn released_dead_letters_keep_their_origin_and_cause() {
    let fixture = Fixture::copy("clean");
    assert_eq!(letters(&fixture.parked), "parked-1 parked-2");
    assert_eq!(letters(&fixture.dead), "dead-1");
    for (log, kind, offset, class, cause) in [
        (&fixture.parked, LetterKind::Parked, 7, Class::Permanent, "no account"),
        (&fixture.dead, LetterKind::Dead, 8, Class::Corrupt, "bad payload"),
    ] {
        let head = block_on(Letters::new(log.clone()).list()).unwrap().remove(0).head;
        assert_eq!((&*head.origin, head.stored.offset.get()), (&fixture.key(0), offset));
        assert_eq!((head.kind, head.class, head.attempts), (kind, Some(class), 1));
        assert!(head.error.unwrap().contains(cause));
    }
}

#[test]
fn a_released_subscription_resumes_and_its_parked_group_waits_for_a_redrive() {
    let fixture = Fixture::copy("clean");
    fixture.append("dead-3 ok-3 parked-3 redriven-3");
    assert_eq!(fixture.run(), "blocked-1 blocked-2 dead-3 ok-3 redriven-3");

    let fixture = fixture.reopen();
    assert_eq!(fixture.run(), "");
    assert_eq!(letters(&fixture.parked), "parked-1 parked-2 parked-3");
    fixture.redrive();
    fixture.append("parked-4");
    assert_eq!(fixture.run(), "dead-1 parked-1 parked-2 parked-3 parked-4");
    assert_eq!(letters(&fixture.parked) + &letters(&fixture.dead), "");
}

#[test]
fn a_released_dead_letter_that_progress_does_not_cover_is_not_delivered_twice() {
    let fixture = Fixture::copy("crashed");
    fixture.append("late_parked-3");
    assert_eq!(fixture.run(), "blocked-1 blocked-2 late_dead-2");

    let fixture = fixture.reopen();
    assert_eq!(fixture.run(), "");
    let parked = "late_parked-1 late_parked-2 late_parked-3 parked-1 parked-2";
    assert_eq!(letters(&fixture.parked), parked);
    assert_eq!(letters(&fixture.dead), "dead-1 late_dead-1");
    fixture.redrive();
    assert_eq!(fixture.run(), format!("dead-1 late_dead-1 {parked}"));
}

#[test]
fn released_dead_letters_can_be_redriven_before_the_first_run() {
    let fixture = Fixture::copy("clean");
    fixture.redrive();
    assert_eq!(fixture.run(), "blocked-1 blocked-2 dead-1 parked-1 parked-2");
}

#[test]
fn released_progress_still_requires_its_park_log() {
    let fixture = Fixture::copy("clean");
    let consumer = fixture.orders.subscribe("billing").until_end();
    let error = block_on(consumer.run(|_| async { Ok::<_, Failure>(()) })).unwrap_err();
    let park_log = format!("{:08x}", fixture.parked.info().uuid.as_u128() >> 96);
    assert!(error.to_string().contains(&park_log), "{error}");
}

#[test]
fn a_released_resized_log_keeps_each_group_in_order() {
    let fixture = Fixture::copy_of("6162ec9/resized");
    assert_eq!(fixture.orders.info().partitions.get(), 4);
    // The release has stored a discard of `dead0` and a redrive of `dead1`.
    assert_eq!(fixture.run(), numbered("blocked", 0..4, 1..3) + " dead1-1");

    let fixture = fixture.reopen();
    assert_eq!(letters(&fixture.dead), "dead2-1 dead3-1");
    fixture.redrive();
    assert_eq!(fixture.run(), "dead2-1 dead3-1 ".to_owned() + &numbered("parked", 0..4, 1..4));
    assert_eq!(fixture.run() + &letters(&fixture.parked) + &letters(&fixture.dead), "");
}

#[test]
fn a_released_isolated_group_continues_at_its_cursor() {
    let fixture = Fixture::copy_of("6162ec9/isolated");
    let backlog = (1..120).map(|n| format!("blocked-{n}")).collect::<Vec<_>>().join(" ");
    let progress = block_on(fixture.orders.store().read(&fixture.key(0))).unwrap().unwrap();
    assert_eq!(progress.isolated().unwrap().cursors.len(), 1);
    assert_eq!(fixture.run(), backlog);
    fixture.redrive();
    assert_eq!(fixture.run(), "dead-1 parked-1 parked-2");

    let (sender, handled) = mpsc::channel();
    let audit = fixture.orders.subscribe("audit").ordering_header("account").until_end();
    let run = audit.run(move |turn: Turn| {
        std::future::ready(sender.send(String::from_utf8(turn.payload().to_vec()).unwrap()))
    });
    block_on(run).unwrap();
    // These cursors have no checksum of the extracted keys, so every record from the lowest one repeats.
    let others = "dead-0 dead-1 dead-2 ok-0 ok-1 ok-2 parked-0 parked-1 parked-2";
    assert_eq!(by_group(handled.try_iter().collect()), format!("{backlog} {others}"));
}

#[test]
fn a_released_isolated_tenant_continues_at_its_cursor() {
    let fixture = Fixture::copy_of("1160061/tenants");
    let progress = block_on(fixture.orders.store().read(&fixture.key(0))).unwrap().unwrap();
    let isolated = progress.isolated().unwrap();
    assert_eq!((isolated.isolated_tenants(), isolated.cursors.len()), (1, 1));
    assert_eq!(fixture.records().len(), 349);
    let run = || fixture.run_with(|builder| builder.tenant("prefix", tenant));
    let held = "quiet/dead-1 quiet/parked-1 quiet/parked-2";
    assert_eq!(run(), fixture.unhandled_except(held));
    fixture.redrive();
    assert_eq!(run(), held);
}

#[test]
fn released_progress_is_found_in_its_overflow_log() {
    let fixture = Fixture::copy_of("1160061/overflow");
    let options = FileLog::open(fixture.folder.path().join("overflow")).segment_bytes(96 << 10);
    let options = options.round_bytes_max(40 << 10).record_bytes_max(32 << 10);
    let overflow = options.progress_bytes(4 << 10).open_blocking().unwrap();
    assert_eq!(fixture.records().len(), 609);
    let run =
        || fixture.run_with(|it| it.progress_bytes_max(384).progress_overflow(overflow.clone()));
    let held = "dead-1 parked-1 parked-2";
    assert_eq!(run(), fixture.unhandled_except(held));
    fixture.redrive();
    assert_eq!(run(), held);
}

#[test]
fn a_released_summary_replaces_reading_the_parked_records() {
    let fixture = Fixture::copy_of("1160061/summary");
    let read = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&read);
    let parked = Hooked::new(fixture.parked.clone()).on_read(async move |log, wants, max| {
        let chunks = Log::read(&log, &wants, max).await?;
        count.fetch_add(chunks.iter().map(|chunk| chunk.records.len()).sum(), SeqCst);
        Ok(chunks)
    });
    fixture.append("parked0-202 parked1-202");
    // The release has stored a redrive of `dead`.
    assert_eq!(fixture.run_with(|builder| builder.on_exhausted(Policy::park(parked))), "dead-1");
    assert!(read.load(SeqCst) < 400, "{read:?} records were read, and 402 were parked");

    let backlog = numbered("parked", 0..2, 1..203);
    assert_eq!(letters(&fixture.parked), backlog);
    fixture.redrive();
    assert_eq!(fixture.run(), backlog);
    assert_eq!(fixture.run() + &letters(&fixture.parked) + &letters(&fixture.dead), "");
}

#[test]
fn a_released_recycled_segment_revives_no_record_after_a_crash() {
    let fixture = Fixture::copy_of("1160061/recycled");
    let recovery = fixture.orders.recovery();
    assert_eq!((recovery.clean, recovery.cut_bytes), (false, 0));
    // Three records follow those that the release has handled.
    let handled = fixture.handled().lines().count();
    let first = block_on(fixture.orders.ends(Position::Earliest)).unwrap()[0].get() as usize;
    let payloads = |numbers: Range<usize>| numbers.map(|n| format!("ok-{n}")).collect::<Vec<_>>();
    assert!((1..handled).contains(&first), "the log starts at {first}");
    assert_eq!(fixture.records(), payloads(first..handled + 3));
    fixture.append(&format!("ok-{}", handled + 3));
    assert_eq!(fixture.run(), payloads(handled..handled + 4).join(" "));
    assert_eq!(fixture.reopen().records(), payloads(first..handled + 4));
}

#[test]
fn released_controls_still_pause_and_limit() {
    let fixture = Fixture::copy_of("92ecc21/controls");
    let limits = TenantLimits::new().weight(3).concurrency(5).turns_per_second(100).burst(7);
    let slow = TenantLimits::new().turns_per(1, Duration::from_secs(60)).shared(true);
    let stored = [
        Control::PauseGroup("acme/paused 100%".into()),
        Control::LimitTenant("acme".into(), limits),
        Control::LimitTenant("initech".into(), slow),
        Control::PauseTenant("globex".into()),
    ];
    let log = options(&fixture.folder, "controls").open_blocking().unwrap();
    for builder in
        [fixture.orders.subscribe("billing"), fixture.orders.subscribe("audit").controls(log)]
    {
        let consumer = builder.tenant("prefix", tenant).concurrency(1).until_end().build().unwrap();
        let (handle, (sender, handled)) = (consumer.handle(), mpsc::channel());
        let run = consumer.run_local(async |turn: Turn| {
            let payload = payload(turn.record());
            sender.send((payload.clone(), handle.stored_controls().unwrap())).unwrap();
            match &*payload {
                "acme/resumed-1" => {
                    handle.store_control(Control::ResumeTenant("globex".into())).await?
                }
                "globex/a-1" => {
                    handle.store_control(Control::ResumeGroup("acme/paused 100%".into())).await?
                }
                _ => false,
            };
            Ok::<_, procession::Error>(())
        });
        block_on(run).unwrap();
        let (payloads, controls): (Vec<_>, Vec<_>) = handled.try_iter().unzip();
        assert_eq!(controls[0], stored);
        // The log has the keys in the opposite order.
        let keys = ["acme/resumed", "globex/a", "acme/paused 100%"];
        assert_eq!(payloads, keys.map(|key| [0, 1].map(|n| format!("{key}-{n}"))).concat());
    }
}

#[test]
fn a_released_park_log_expires_only_its_finished_letters() {
    let mut fixture = Fixture::copy_of("92ecc21/expiring");
    let readable = |log: &FileLog| {
        by_group(
            first_partition(log)
                .iter()
                .filter_map(Letter::read)
                .map(|it| payload(&it.stored))
                .collect(),
        )
    };
    let (acme, globex) = ("acme/parked-0 acme/parked-1", "globex/parked-0 globex/parked-1");
    assert_eq!(
        readable(&fixture.parked),
        format!("{acme} acme/released-0 acme/released-1 {globex}")
    );
    assert_eq!(letters(&fixture.parked), format!("{acme} {globex}"));

    block_on(fixture.parked.close()).unwrap();
    fixture.parked =
        options(&fixture.folder, "parked").retain_for(Duration::ZERO).open_blocking().unwrap();
    block_on(fixture.parked.trim()).unwrap();
    assert_eq!(readable(&fixture.parked), format!("{acme} {globex}"));

    let run = || fixture.run_with(|builder| builder.tenant("prefix", tenant));
    let listed = block_on(Letters::new(fixture.parked.clone()).list()).unwrap();
    let tenants: Vec<_> = listed.into_iter().map(|it| it.tenant).collect();
    assert_eq!(tenants, [Some("acme".into()), Some("globex".into())]);
    block_on(Letters::new(fixture.parked.clone()).of_tenant("acme").redrive_all()).unwrap();
    fixture.append("acme/expired-2 acme/released-2");
    assert_eq!(run(), format!("acme/expired-2 {acme} acme/released-2"));
    block_on(fixture.parked.trim()).unwrap();
    assert_eq!(readable(&fixture.parked), globex);
}

#[test]
fn a_released_handover_holds_its_running_key_and_keeps_its_result() {
    let folder = tempfile::tempdir().unwrap();
    copy_folder(&Path::new(FIXTURES).join("0.1.6/handover"), folder.path());
    let log = FileLog::open(folder.path().join("orders")).open_blocking().unwrap();
    let consumer = log.subscribe("billing").build().unwrap();
    let (handle, (sender, handled)) = (consumer.handle(), mpsc::channel());
    let run = consumer.run_local(async |turn: Turn| {
        // Until its result is committed, the finished key is listed too, without a member.
        let listed = handle.status().await.handed_over.into_iter();
        let held = listed.filter_map(|it| Some((it.key, it.runs_on?)));
        handle.request_shutdown();
        sender.send((turn.offset().get(), held.collect::<Vec<_>>()))
    });
    block_on(run).unwrap();
    // Offset 0 has finished on the old member, and offsets 1 and 3 have the key that still runs there.
    let held = vec![(Some("running".into()), "old".to_owned())];
    assert_eq!(handled.try_iter().collect::<Vec<_>>(), [(2, held)]);
}

#[test]
fn a_released_production_subscription_keeps_its_progress_controls_and_parked_keys() {
    let folder = tempfile::tempdir().unwrap();
    copy_folder(&Path::new(FIXTURES).join("0.1.7/production"), folder.path());
    let log = FileLog::open(folder.path().join("orders")).open_blocking().unwrap();
    let parked = FileLog::open(folder.path().join("billing-parked")).open_blocking().unwrap();
    assert_eq!(
        block_on(Letters::new(parked.clone()).of_tenant("globex").redrive_all()).unwrap(),
        2
    );
    block_on(parked.close()).unwrap();
    let builder = block_on(log.subscribe_for_production("billing")).unwrap();
    let consumer = builder.tenant("prefix", tenant).concurrency(1).until_end().build().unwrap();
    let (handle, (sender, handled)) = (consumer.handle(), mpsc::channel());
    let row = |turn: &Turn| {
        let row: serde_json::Value = serde_json::from_slice(turn.payload()).unwrap();
        format!("{}-{}", turn.group().unwrap(), row["step"].to_string().trim_matches('"'))
    };
    let run = consumer.run_local(async |turn: Turn| {
        sender.send((row(&turn), handle.stored_controls().unwrap())).unwrap();
        if *turn.group().unwrap() == "acme/ok" {
            handle.store_control(Control::ResumeTenant("globex".into())).await?;
            handle.store_control(Control::ResumeGroup("acme/paused".into())).await?;
        }
        Ok::<_, procession::Error>(())
    });
    block_on(run).unwrap();
    let (rows, controls): (Vec<_>, Vec<_>) = handled.try_iter().unzip();
    assert_eq!(rows[0], "acme/ok-unread");
    let stored = [
        Control::PauseGroup("acme/paused".into()),
        Control::LimitTenant("acme".into(), TenantLimits::new().weight(3).concurrency(5)),
        Control::PauseTenant("globex".into()),
    ];
    assert_eq!(controls[0], stored);
    let resumed = "acme/paused-1 acme/paused-2 globex/parked-bad globex/parked-2 globex/paused-1 globex/paused-2";
    assert_eq!(by_group(rows), format!("acme/ok-unread {resumed}"));
}

struct Fixture {
    orders: FileLog,
    parked: FileLog,
    dead: FileLog,
    folder: TempDir,
}

impl Fixture {
    const LOGS: [&str; 3] = ["orders", "parked", "dead"];

    fn copy(name: &str) -> Self {
        Self::copy_of(&format!("0.1.0/{name}"))
    }

    fn copy_of(name: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        copy_folder(&Path::new(FIXTURES).join(name), folder.path());
        Self::open(folder)
    }

    fn open(folder: TempDir) -> Self {
        let [orders, parked, dead] =
            Self::LOGS.map(|name| options(&folder, name).open_blocking().unwrap());
        Self { orders, parked, dead, folder }
    }

    fn reopen(self) -> Self {
        for log in [self.orders, self.parked, self.dead] {
            block_on(log.close()).unwrap();
        }
        Self::open(self.folder)
    }

    fn key(&self, partition: u32) -> Key {
        let (log, partition) = (self.orders.info().uuid, Partition::new(partition));
        Key { subscription: "billing".into(), log, partition }
    }

    fn unfinished(&self, partition: u32, end: u64) -> Vec<u64> {
        let claimed = block_on(self.orders.store().claim(&self.key(partition), Epoch::FIRST, None));
        let (epoch, progress) = claimed.unwrap().unwrap();
        assert!(epoch.get() > 2, "epochs continue after the generator's runs");
        (0..end).filter(|offset| !progress.covers(Offset::new(*offset))).collect()
    }

    /// The payloads in the first partition.
    fn records(&self) -> Vec<String> {
        first_partition(&self.orders).iter().map(payload).collect()
    }

    /// The payloads that the generator's handler has finished, one per line.
    fn handled(&self) -> String {
        fs::read_to_string(self.folder.path().join("handled.txt")).unwrap()
    }

    /// The other payloads, without those in `held`.
    fn unhandled_except(&self, held: &str) -> String {
        let (handled, mut records) = (self.handled(), self.records());
        records.retain(|record| !handled.lines().chain(held.split(' ')).any(|it| it == record));
        by_group(records)
    }

    fn append(&self, payloads: &str) {
        for payload in payloads.split(' ') {
            let record = Record::new(group(payload).to_owned(), payload.to_owned());
            let batch = Batch::one(Partition::new(0), record.with_header("trace", payload));
            let outcomes = block_on(self.orders.append(batch));
            assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Stored(_))));
        }
    }

    fn redrive(&self) {
        for log in [&self.parked, &self.dead] {
            block_on(Letters::new(log.clone()).redrive_all()).unwrap();
        }
    }

    /// Runs the subscription to the end and returns the payloads that it delivered.
    fn run(&self) -> String {
        self.run_with(|builder| builder)
    }

    fn run_with(&self, configure: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder) -> String {
        let (sender, handled) = mpsc::channel();
        let consumer = self.orders.subscribe("billing").until_end();
        let consumer = consumer
            .on_exhausted(Policy::park(self.parked.clone()))
            .on_exhausted_of(Class::Corrupt, Policy::dead_letter(self.dead.clone()));
        let run = configure(consumer)
            .run(move |turn: Turn| std::future::ready(sender.send(payload(turn.record()))));
        assert_eq!(block_on(run).unwrap().turns_failed, 0);
        by_group(handled.try_iter().collect())
    }
}

/// The generator's options, which an upgraded program would keep.
fn options(folder: &TempDir, name: &str) -> OpenOptions {
    let options = FileLog::open(folder.path().join(name)).partitions(2).progress_bytes(4 << 10);
    options.segment_bytes(16 << 10).round_bytes_max(3 << 10).record_bytes_max(1000)
}

fn first_partition(log: &FileLog) -> Vec<Stored> {
    let (mut records, max) = (Vec::new(), Budget::MAX);
    let mut from = block_on(log.ends(Position::Earliest)).unwrap()[0];
    while from < block_on(log.ends(Position::End)).unwrap()[0] {
        let want = Want { partition: Partition::new(0), from, max };
        let chunk = block_on(log.read(&[want], max)).unwrap().remove(0);
        records.extend(chunk.records);
        from = chunk.next;
    }
    records
}

fn tenant(key: &GroupKey) -> Option<GroupKey> {
    Some(key.as_str()?.split_once('/')?.0.into())
}

fn copy_folder(source: &Path, target: &Path) {
    fs::create_dir_all(target).unwrap();
    for entry in fs::read_dir(source).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), target.join(entry.file_name()));
        match from.is_dir() {
            true => copy_folder(&from, &to),
            false => _ = fs::copy(from, to).unwrap(),
        }
    }
}

fn letters(log: &FileLog) -> String {
    let letters = block_on(Letters::new(log.clone()).show_all()).unwrap();
    by_group(letters.iter().map(|(_, letter)| payload(&letter.stored)).collect())
}

/// Returns the payload, after checking that the key and the header match it.
fn payload(stored: &Stored) -> String {
    let payload = String::from_utf8(stored.payload().to_vec()).unwrap();
    assert_eq!(stored.key().unwrap().as_str(), Some(group(&payload)));
    assert_eq!(stored.headers().get("trace"), Some(stored.payload()));
    payload
}

/// The sort is stable, so the result shows the order within each group.
fn by_group(mut payloads: Vec<String>) -> String {
    payloads.sort_by(|a, b| group(a).cmp(group(b)));
    payloads.join(" ")
}

fn group(payload: &str) -> &str {
    payload.split_once('-').unwrap().0
}

/// The payloads of several keys of one kind, by key.
fn numbered(kind: &str, keys: Range<u32>, numbers: Range<u32>) -> String {
    let payloads = keys.flat_map(|key| numbers.clone().map(move |n| format!("{kind}{key}-{n}")));
    payloads.collect::<Vec<_>>().join(" ")
}
