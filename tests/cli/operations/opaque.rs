//! Progress with isolated tenants or in an overflow log, which the CLI can read only in part.

use procession::backend::IsolatedProgress;

use super::*;

const NOISY: u64 = 3_000;

/// Runs a consumer that finishes only the last record, until its stored progress `is_ready`.
fn isolate(
    folder: &Folder,
    keys: u64,
    configure: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder,
    is_ready: fn(&IsolatedProgress) -> bool,
) {
    let noisy = (1..NOISY).map(|number| Record::new(format!("noisy/{}", number % keys), ""));
    // A key with several records may get a cursor of its own, which the CLI can read.
    folder.append("orders", noisy.chain(["noisy/last", "quiet/0"].map(|key| Record::new(key, ""))));
    let log = folder.open("orders");
    let builder = log.subscribe("billing").budget(Budget::new(1_200, 64 << 20));
    let consumer = configure(builder).build().unwrap();
    let handle = consumer.handle();
    let run = consumer.run_blocking(2, |turn: Turn| match turn.offset().get() {
        NOISY => Ok(()),
        _ => Err(Failure::postpone(Duration::from_secs(3_600))),
    });
    let (member, started) = (std::thread::spawn(|| block_on(run)), Instant::now());
    let stored = || block_on(log.offsets("billing").progress(Partition::new(0))).unwrap();
    while handle.counts().records_done == 0
        || !stored().and_then(|it| it.isolated()).is_some_and(|it| is_ready(&it))
    {
        assert!(started.elapsed() < Duration::from_secs(60), "{:?}", stored());
        std::thread::sleep(Duration::from_millis(10));
    }
    handle.request_shutdown();
    member.join().unwrap().unwrap();
    block_on(log.close()).unwrap();
}

fn assert_unknown(folder: &Folder, reason: &str) {
    let explain = "explain orders noisy/last";
    assert_eq!(folder.fields(explain, "state is_complete"), json!(["unknown", false]));
    for command in [explain, "status orders"] {
        let text = folder.ok(command);
        assert!(text.contains(reason) && !text.contains("Nothing to do"), "{text}");
    }
    assert!(folder.fields("status orders", "lag")[0].as_u64().unwrap() >= NOISY);
}

#[test]
fn the_records_of_an_isolated_tenant_are_never_reported_as_finished() {
    let folder = Folder::new();
    let tenants = |builder: ConsumerBuilder| {
        builder.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
    };
    // One record per key, because the cursor of a key would make the CLI refuse the second skip.
    isolate(&folder, NOISY, tenants, |it| it.isolated_tenants() == 1);
    assert_unknown(&folder, "isolated tenant");
    assert_eq!(folder.fields("status orders", "isolated_tenants"), json!([1]));
    for offset in [0, 2_000] {
        let skip = format!("skip orders --subscription billing --partition 0 --offset {offset}");
        let text = folder.ok(&format!("{skip} --execute"));
        assert!(!text.contains("already"), "{text}");
        assert!(folder.ok(&skip).contains("already"));
    }
    let (mut done, error) = consume(tenants(folder.open("orders").subscribe("billing")));
    assert!(error.is_none(), "{error:?}");
    done.sort_unstable();
    assert_eq!(done, Vec::from_iter((1..NOISY).filter(|offset| *offset != 2_000)));
}

#[test]
fn progress_in_the_subscriptions_own_overflow_log_is_read() {
    let folder = Folder::new();
    let overflow = |builder: ConsumerBuilder| {
        builder.progress_bytes_max(1_000).progress_overflow(folder.open("billing-progress"))
    };
    isolate(&folder, 300, overflow, |progress| !progress.uses_record_keys());
    let status = folder.ok("status orders");
    assert!(status.contains("is isolated at") && !status.contains("overflow"), "{status}");
    assert_eq!(
        folder.fields("explain orders noisy/1", "state unfinished"),
        json!(["isolated", 10])
    );
}

#[test]
fn progress_in_an_overflow_log_is_reported_as_unknown_and_is_not_changed() {
    let folder = Folder::new();
    let overflow = |builder: ConsumerBuilder| {
        builder.progress_bytes_max(1_000).progress_overflow(folder.open("overflow"))
    };
    isolate(&folder, 300, overflow, |it| !it.uses_record_keys());
    assert_unknown(&folder, "overflow log");
    assert_eq!(folder.fields("status orders", "is_overflowed"), json!([true]));
    let skip = "skip orders --subscription billing --partition 0 --offset 7 --execute";
    folder.refuses(skip, 1, "overflow log");
}
