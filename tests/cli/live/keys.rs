//! Keys in several logs, ordering keys, and the order of a partition.

use procession::Policy;
use procession::consumer::Order;

use super::{Replica, paste, with_records};
use crate::keys::debezium;
use crate::support::wait_until;

#[test]
fn an_id_in_two_logs_is_explained_and_redriven_per_log_and_its_pause_is_incomplete() {
    let (order, refund) = (debezium(1, 42), debezium(2, 42));
    let (folder, log) = with_records(&[(&order, "bad")]);
    folder.send("refunds", &[(&refund, "bad")]);
    let builder = log.subscribe("billing").log(folder.open("refunds"));
    let replica = Replica::run(builder.on_exhausted(Policy::park(folder.open("parked"))));
    let admin =
        |words: &str| folder.run(&replica.admin(&format!("--key-format json:/payload {words}")));
    wait_until(|| admin("explain 42").out.matches("redrive --log=").count() == 2);
    let explained = admin("explain 42").ok();
    assert!(!explained.contains("idle"), "{explained}");
    admin("pause 42").fails(&["`ordering_key`", "hex:", &order, &refund]);
    admin("redrive --all --log typo").fails(&["\"typo\"", "refunds"]);
    let offline = || folder.run("explain refunds 42 --park parked --key-format json:/payload").out;
    wait_until(|| offline().contains("--source="));
    assert!(paste(&folder, &offline(), "then run: ").contains("1 record"));
    let redriven = paste(&folder, &explained, "after fixing the cause: ");
    assert_eq!(redriven, "redriving 1 record of 1 key\n");
}

#[test]
fn the_status_names_the_first_parked_keys_and_counts_the_others() {
    let keys = Vec::from_iter((0..12).map(|n| format!("order-{n}")));
    let (folder, log) = with_records(&Vec::from_iter(keys.iter().map(|key| (&**key, "bad"))));
    let policy = Policy::park(folder.open("parked"));
    let replica = Replica::run(log.subscribe("billing").on_exhausted(policy));
    let status = || folder.ok(&replica.admin("status"));
    wait_until(|| status().contains("12 dead letters"));
    let status = status();
    let rows = status.lines().filter(|it| it.starts_with("order-") && it.ends_with("parked"));
    assert_eq!(rows.count(), 10, "{status}");
    assert_eq!(status.matches("last error: ").count(), 10, "{status}");
    assert!(status.contains("and 2 more keys\n"), "{status}");
    assert!(status.contains("redrive --all"), "{status}");
    folder.ok(&replica.admin("pause --all"));
    folder.ok(&replica.admin("redrive --all"));
    let status = folder.ok(&replica.admin("status"));
    assert!(
        status.contains("redrive is in progress") && !status.contains("after fixing"),
        "{status}"
    );
}

#[test]
fn a_record_that_blocks_its_partition_is_listed_once() {
    let (folder, log) = with_records(&[("a", "bad"), ("b", "paid")]);
    let replica = Replica::run(
        log.subscribe("billing").order(Order::PerPartition).on_exhausted(Policy::Block),
    );
    let status = || folder.ok(&replica.admin("status"));
    wait_until(|| status().contains("retry a"));
    assert_eq!(status().matches("to drop this record").count(), 1);
    assert!(paste(&folder, &status(), "to drop this record: ").ends_with("offset 0: skipped\n"));
}

#[test]
fn explain_says_first_that_it_cannot_see_an_ordering_key() {
    let (folder, log) = with_records(&[("a", "bad")]);
    let builder = log.subscribe("billing").ordering_key("id", |_| Some("42".into()));
    let _replica = Replica::run(builder.on_exhausted(Policy::Block));
    wait_until(|| folder.run("explain orders 42").code == Some(0));
    assert!(folder.ok("explain orders 42").lines().next().unwrap().contains("ordering key"));
}
