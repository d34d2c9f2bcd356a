//! Check-backs and their limit.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{ErrorKind, Record};
use procession_file::disk::MemoryDisk;
use procession_spool::{CheckBack, HalfMessage, HalfMessages};

use crate::support::*;

/// Runs check-backs until `done`, then closes the store.
fn check_until<F: Future<Output = CheckBack> + Send>(
    half: &HalfMessages,
    check: impl Fn(HalfMessage) -> F + Send + Sync,
    done: impl FnMut() -> bool,
) {
    thread::scope(|scope| {
        scope.spawn(|| block_on(half.check_back(check)));
        let waited = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| wait_until(done)));
        block_on(half.clone().close()).unwrap();
        waited.unwrap();
    });
}

fn prepare(half: &HalfMessages, token: &str) {
    block_on(half.prepare(Record::new("key", token.to_owned()), token)).unwrap();
}

#[test]
fn after_a_crash_the_check_back_commits_or_rolls_back() {
    let (disk, target) = (MemoryDisk::new(), Target::new());
    let half = open(&disk).half_messages().open_blocking().unwrap();
    ["commit", "rollback", "late"].into_iter().for_each(|token| prepare(&half, token));
    disk.power_off_after(0);
    drop(half);
    disk.crash(1);
    let spool = open(&disk);
    let half = spool.half_messages().check_every(MILLI).open_blocking().unwrap();
    let check = |message: HalfMessage| async move {
        match (&message.token[..], message.checks) {
            (b"rollback", _) => CheckBack::Rollback,
            (b"late", 0..3) => CheckBack::Unknown,
            _ => CheckBack::Commit,
        }
    };
    check_until(&half, check, || half.undecided().is_empty());
    target.drain(&spool);
    let mut texts = target.texts();
    texts.sort();
    assert_eq!(texts, ["commit", "late"]);
}

#[test]
fn a_new_message_does_not_overtake_one_that_a_crash_has_left_undecided() {
    let (spool, target) = (open(&MemoryDisk::new()), Target::new());
    let open = || spool.half_messages().check_every(Duration::MAX).open_blocking().unwrap();
    let half = open();
    ["committed", "missing"].into_iter().for_each(|token| prepare(&half, token));
    drop(half);
    let half = open();
    let checking = half.check_back(|message| async move {
        if message.token == "committed" { CheckBack::Commit } else { CheckBack::Rollback }
    });
    let next = async {
        half.commit(half.prepare(Record::new("key", "next"), "").await?).await?;
        half.clone().close().await
    };
    block_on(futures::future::join(next, checking)).0.unwrap();
    target.drain(&spool);
    assert_eq!(target.texts(), ["committed", "next"]);
    // It is too early to trust a rollback.
    assert_eq!(open().undecided().len(), 1);
}

#[test]
fn a_key_is_refused_while_the_outcome_of_its_last_transaction_is_unknown() {
    for restarts in [true, false] {
        let (spool, target) = (open(&MemoryDisk::new()), Target::new());
        let open = || spool.half_messages().check_every(Duration::MAX).open_blocking().unwrap();
        let mut half = open();
        let first = block_on(half.prepare(Record::new("key", "first"), "")).unwrap();
        if restarts {
            drop(half);
            half = open();
        } else {
            half.outcome_unknown(first);
        }
        let next = || half.prepare(Record::new("key", "next"), "");
        let error = block_on(next()).unwrap_err();
        assert!(error.to_string().contains("run `check_back`"), "{error}");

        let calls = AtomicUsize::new(0);
        let checking = half.check_back(|_| {
            std::future::ready([CheckBack::Unknown, CheckBack::Commit][calls.fetch_add(1, SeqCst)])
        });
        let scenario = async {
            let refused = next().await;
            half.rollback(half.prepare(Record::new("other", ""), "").await?).await?;
            half.commit(next().await?).await?;
            refused
        };
        let scenario = async { (scenario.await, half.clone().close().await) };
        let error = block_on(futures::future::join(scenario, checking)).0.0.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotYetWritten);
        assert!(error.to_string().contains(&first.to_string()), "{error}");
        target.drain(&spool);
        assert_eq!(target.texts(), ["first", "next"]);
        assert_eq!(half.undecided(), []);
    }
}

#[test]
fn a_check_back_without_a_decision_holds_the_key_unless_overtaking_is_allowed() {
    let spool = open(&MemoryDisk::new());
    let options = spool.half_messages().check_every(MILLI).checks_max(1);
    for (key, options) in [("held", options.clone()), ("free", options.allow_overtaking())] {
        let half = options.open_blocking().unwrap();
        let prepare = || block_on(half.prepare(Record::new(key, ""), ""));
        let (first, mut second) = (prepare().unwrap(), None);
        check_until(
            &half,
            |_| async { CheckBack::Unknown },
            || {
                if second.is_none() && half.unresolved().iter().any(|it| it.id == first) {
                    second = Some(prepare());
                }
                second.is_some()
            },
        );
        assert_eq!(second.unwrap().is_ok(), key == "free");
    }
}

#[test]
fn the_messages_of_one_transaction_keep_their_order_if_the_last_is_answered_first() {
    let (spool, target) = (open(&MemoryDisk::new()), Target::new());
    let open = || spool.half_messages().check_every(MILLI).checks_max(u32::MAX).open_blocking();
    let half = open().unwrap();
    for text in ["first", "second"] {
        block_on(half.prepare(Record::new("key", text), "token")).unwrap();
    }
    drop(half);
    let half = open().unwrap();
    let check = |message: HalfMessage| async move {
        let is_known = text(&message.record) == "second" || message.checks >= 3;
        if is_known { CheckBack::Commit } else { CheckBack::Unknown }
    };
    check_until(&half, check, || half.undecided().is_empty());
    target.drain(&spool);
    assert_eq!(target.texts(), ["first", "second"]);
}

#[test]
fn after_the_last_check_back_a_message_is_kept_until_an_operator_decides() {
    let (spool, target, calls) = (open(&MemoryDisk::new()), Target::new(), AtomicUsize::new(0));
    let open = || spool.half_messages().check_every(MILLI).open_blocking().unwrap();
    let half = open();
    prepare(&half, "open");
    let hang_at_six = |message: HalfMessage| async move {
        if message.checks == 6 {
            std::future::pending::<()>().await;
        }
        CheckBack::Unknown
    };
    check_until(&half, hang_at_six, || half.undecided()[0].checks == 6);
    let half = open();
    assert_eq!((half.undecided()[0].checks, half.unresolved().len()), (6, 0));
    let count = |_| {
        calls.fetch_add(1, SeqCst);
        async { CheckBack::Unknown }
    };
    check_until(&half, count, || half.unresolved().len() == 1);
    // The check-backs of a later message show that the first one gets no more.
    let half = open();
    block_on(half.prepare(Record::new("other", "later"), "later")).unwrap();
    check_until(&half, count, || half.unresolved().len() == 2);
    assert_eq!(calls.load(SeqCst), 9 + 15);
    target.drain(&spool);
    assert_eq!(target.records(), []);

    let half = open();
    let message = half.unresolved().into_iter().find(|message| message.token == "open").unwrap();
    block_on(half.commit(message.id.to_string().parse().unwrap())).unwrap();
    target.drain(&spool);
    assert_eq!((target.records(), half.unresolved().len()), (vec![message.record], 1));
}

#[test]
fn hanging_and_panicking_check_backs_delay_no_other() {
    let spool = open(&MemoryDisk::new());
    let options = spool.half_messages().check_every(MILLI).checks_max(2);
    let half = options.clone().check_timeout(Duration::MAX).open_blocking().unwrap();
    (0..250).for_each(|_| prepare(&half, "hang"));
    ["panic", "commit"].into_iter().for_each(|token| prepare(&half, token));
    let check = |message: HalfMessage| {
        assert_ne!(message.token, "panic", "a deliberate panic");
        async move {
            if message.token == "hang" {
                std::future::pending::<()>().await;
            }
            CheckBack::Commit
        }
    };
    check_until(&half, check, || (half.undecided().len(), half.unresolved().len()) == (251, 1));
    let half = options.check_timeout(MILLI).open_blocking().unwrap();
    check_until(&half, check, || half.unresolved().len() == 251);
}

#[test]
fn zero_limits_are_refused() {
    let options = || open(&MemoryDisk::new()).half_messages();
    let zero = Duration::ZERO;
    for options in
        [options().check_every(zero), options().check_timeout(zero), options().checks_max(0)]
    {
        assert_eq!(options.open_blocking().unwrap_err().kind(), ErrorKind::Config);
    }
}

#[cfg(feature = "metrics")]
#[test]
fn unresolved_messages_are_reported_as_a_metric() {
    let spool = open(&MemoryDisk::new());
    let options = spool.half_messages().check_every(MILLI).checks_max(1);
    let half = options.clone().open_blocking().unwrap();
    prepare(&half, "open");
    check_until(&half, |_| async { CheckBack::Unknown }, || half.unresolved().len() == 1);
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || options.open_blocking()).unwrap();
    let text = recorder.handle().render();
    assert!(
        text.contains(r#"procession_spool_half_messages{spool="/spool",state="unresolved"} 1"#),
        "{text}"
    );
}
