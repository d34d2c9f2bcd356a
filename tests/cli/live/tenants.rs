//! The commands of `procession admin` that take a tenant.

use std::time::Duration;

use procession::{FileLog, Policy, TenantLimits};
use serde_json::json;

use super::{Replica, paste, with_records};
use crate::support::{Folder, wait_until};

/// It needs quotes in a shell, and escapes in a URL and a terminal.
const ODD: &str = "-it's&\x1b[2J";

fn start(folder: &Folder, log: &FileLog) -> Replica {
    let builder = log
        .subscribe("billing")
        .tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
        .tenant_limits(TenantLimits::new().turns_per(1_000, Duration::from_secs(1)));
    Replica::run(builder.on_exhausted(Policy::park(folder.open("parked"))))
}

#[test]
fn one_command_each_stores_a_pause_and_a_limit_that_survive_a_restart() {
    let (folder, log) = with_records(&[]);
    let replica = start(&folder, &log);
    let paused = folder.run(&replica.admin("pause --tenant acme"));
    assert!(paused.err.contains("the tenant is unknown"), "{}", paused.err);
    assert!(paused.out.ends_with("stored for all replicas\n") && paused.code == Some(0));
    let limit = replica.admin("limit --tenant acme --turns-per-second 100.5 --shared");
    assert!(folder.ok(&limit).contains("100.5/s for the whole subscription"));
    drop((replica, log));

    folder.send("orders", &[("acme/1", "1"), ("acme/2", "1"), ("other/1", "1")]);
    let replica = start(&folder, &folder.open("orders"));
    replica.wait_for(&[2]);
    let status = folder.ok(&replica.admin("status"));
    for part in
        ["0 running, 2 waiting", "no other stuck key", "limits: 100.5/s for the whole subscription"]
    {
        assert!(status.contains(part), "{part}: {status}");
    }
    assert!(folder.ok(&replica.admin("explain acme")).starts_with("tenant \"acme\": paused"));
    assert!(folder.ok(&replica.admin("limit --tenant acme --reset")).contains("1000/s per member"));
    paste(&folder, &folder.ok(&replica.admin("tenant acme")), "to end the pause: ");
    wait_until(|| replica.done.lock().unwrap().len() == 3);
}

#[test]
fn a_zero_rate_and_an_unknown_tenant_are_refused() {
    let (folder, log) = with_records(&[]);
    let replica = start(&folder, &log);
    for (words, code, message) in [
        ("limit --tenant acme --turns-per-second 0 --force", 1, "above 0"),
        ("limit --tenant acme --weight 2", 1, "pass --force"),
        ("limit --tenant acme", 2, "Usage"),
        ("limit --tenant acme --shared --per-member", 2, "Usage"),
        ("tenant acme", 1, "tenant \"acme\" is unknown"),
        ("redrive --tenant acme", 1, "the tenant has no unfinished dead letters"),
        ("discard --tenant acme", 1, "no such dead letters"),
        ("redrive", 2, "Usage"),
        ("redrive a --all", 2, "Usage"),
        ("redrive --all --newest", 2, "Usage"),
    ] {
        folder.refuses(&replica.admin(words), code, message);
    }
    assert_eq!(folder.fields(&replica.admin("status"), "controls"), json!([[]]));
}

#[test]
fn dead_letters_are_redriven_and_discarded_with_the_printed_commands() {
    let odd = format!("{ODD}/1");
    let records = [(&*odd, "bad"), (&odd, "2"), ("b/1", "bad"), ("c/1", "bad"), ("c/1", "2")];
    let (folder, log) = with_records(&[&records[..], &[("d/1", "bad")]].concat());
    let replica = start(&folder, &log);
    let wait_for_letters = |count: u64| {
        let partitions = || futures::executor::block_on(replica.handle.status()).partitions;
        wait_until(|| partitions().iter().map(|it| it.dead_letters).sum::<u64>() == count);
    };
    wait_for_letters(6);
    let newest = folder.ok(&replica.admin("redrive c/1 --newest"));
    assert_eq!(newest, "redriving 1 record of 1 key, and dropping 1 older record\n");
    wait_for_letters(4);
    let plan = folder.ok(&replica.admin("discard --tenant b"));
    assert_eq!(paste(&folder, &plan, "permanently, run: "), "discarding 1 record of 1 key\n");
    wait_for_letters(3);

    let status = folder.ok(&replica.admin("status"));
    assert!(!status.contains('\x1b'), "{status}");
    replica.is_fixed.store(true, std::sync::atomic::Ordering::SeqCst);
    let redriven = paste(&folder, &status, "\"; after fixing the cause: ");
    assert_eq!(redriven, "redriving 2 records of 1 key\n");
    wait_for_letters(1);
    paste(&folder, &folder.ok(&replica.admin("explain d/1")), "after fixing the cause: ");
    replica.wait_for(&[4, 0, 1, 5]);
}
