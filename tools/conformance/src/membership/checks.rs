//! Assignment, delivery and handoffs.

#![allow(clippy::missing_panics_doc, reason = "a check reports its failure by panicking")]

use std::sync::Arc;
use std::time::Duration;

use procession_core::{Batch, ConsumerBuilder, ErrorKind, Growth, Offset, OutOfRange, Partition};

use super::MembershipFactory;
use super::tools::{
    KEYS, PARTITIONS, Site, balanced, eventually, expect, new_log, record, send, sleep,
};
use crate::declared;
use crate::patience::soon;

/// A single member owns all partitions, and gets old and new records. Subscriptions do not affect each other.
pub async fn every_subscription_gets_every_record_once_and_in_order(
    factory: &dyn MembershipFactory,
) {
    let site = Site::new(factory).await;
    let other = site.other_subscription();
    send(&site.log, "a", 0..5).await;
    let members = [site.start().await, other.start().await];
    site.turns.reach(KEYS, 4).await;
    send(&site.log, "a", 5..10).await;
    for (site, member) in [&site, &other].into_iter().zip(members) {
        site.turns.assert_exactly(KEYS, 0..10).await;
        balanced(&[&member], PARTITIONS).await;
        member.stop().await;
    }
}

/// Each partition of each log has one owner, and the shares are equal.
pub async fn members_share_the_partitions_of_several_logs(factory: &dyn MembershipFactory) {
    let (site, second) = (Site::new(factory).await, new_log(factory).await);
    let add = |builder: ConsumerBuilder| builder.log(Arc::clone(&second));
    let members = [site.start_with(add).await, site.start_with(add).await];
    balanced(&members.each_ref(), 2 * PARTITIONS).await;
    send(&site.log, "a", 0..5).await;
    send(&second, "b", 0..5).await;
    site.turns.assert_exactly(2 * KEYS, 0..5).await;
    for member in members {
        member.stop().await;
    }
}

/// `Seat::members` has each member with its name and its partitions, unless it lists none.
pub async fn members_list_each_other(factory: &dyn MembershipFactory) {
    let site = Site::new(factory).await;
    let first = site.start_with(|builder| builder.member_name("first")).await;
    let second = site.start_with(|builder| builder.member_name("second")).await;
    balanced(&[&first, &second], PARTITIONS).await;
    let is_listed = async {
        loop {
            let listed = first.handle.status().await.members;
            if listed.is_empty() {
                return declared("members_list_each_other", "the membership lists no members");
            }
            let has = |name: &str, owned| {
                listed.iter().any(|it| it.name == name && it.partitions == owned)
            };
            if listed.len() == 2
                && has("first", first.handle.partitions())
                && has("second", second.handle.partitions())
            {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    soon(is_listed, "the status must list each member with its name and partitions").await;
    first.stop().await;
    second.stop().await;
}

/// A member joins and another leaves while turns run. No turn is cancelled, and all progress is committed first.
pub async fn a_handoff_waits_for_running_turns_and_repeats_nothing(
    factory: &dyn MembershipFactory,
) {
    let site = Site::new(factory).await;
    site.turns.set_slow(true);
    send(&site.log, "a", 0..50).await;
    let first = site.start().await;
    site.turns.reach(KEYS, 0).await;
    let second = site.start().await;
    balanced(&[&first, &second], PARTITIONS).await;
    first.stop().await;
    balanced(&[&second], PARTITIONS).await;
    site.turns.set_slow(false);
    site.turns.assert_exactly(KEYS, 0..50).await;
    second.stop().await;
}

/// A consumer that is dropped does not leave. Another member continues at its committed progress.
pub async fn the_partitions_of_a_dropped_member_move(factory: &dyn MembershipFactory) {
    let site = Site::new(factory).await;
    let [dropped, heir] = [site.start().await, site.start().await];
    balanced(&[&dropped, &heir], PARTITIONS).await;
    site.turns.set_slow(true);
    send(&site.log, "a", 0..10).await;
    site.turns.reach(KEYS, 0).await;
    drop(dropped);
    site.turns.set_slow(false);
    balanced(&[&heir], PARTITIONS).await;
    site.turns.assert_without_gaps(KEYS, 10).await;
    heir.stop().await;
}

/// Running members share the partitions that a resize adds.
pub async fn added_partitions_are_assigned(factory: &dyn MembershipFactory) {
    let site = Site::new(factory).await;
    if site.log.growth() != Growth::Coordinated {
        return declared("added_partitions_are_assigned", "the log does not coordinate a resize");
    }
    let members = [site.start().await, site.start().await];
    balanced(&members.each_ref(), PARTITIONS).await;
    send(&site.log, "a", 0..5).await;
    match soon(site.log.resize(2 * PARTITIONS as u32), "a resize did not complete").await {
        Err(error) if error.kind() == ErrorKind::Unsupported => {
            return declared("added_partitions_are_assigned", "the log cannot be resized");
        }
        result => expect(result, "resize the log"),
    }
    send(&site.log, "a", 5..10).await;
    balanced(&members.each_ref(), 2 * PARTITIONS).await;
    site.turns.assert_exactly(KEYS, 0..10).await;
    for member in members {
        member.stop().await;
    }
}

/// Members that start together under `until_end` all end, and together finish every record.
pub async fn members_under_until_end_leave_no_record_unfinished(factory: &dyn MembershipFactory) {
    let site = Site::new(factory).await;
    send(&site.log, "a", 0..20).await;
    let start = || site.start_with(ConsumerBuilder::until_end);
    for member in [start().await, start().await] {
        expect(member.ended().await, "run a consumer");
    }
    assert_eq!(site.turns.count(), 20 * KEYS, "every record must have run once by the end");
    site.turns.assert_exactly(KEYS, 0..20).await;
}

/// `Subscription::out_of_range` decides what happens if retention has deleted unfinished records.
pub async fn deleted_records_stop_a_member_unless_it_skips_them(factory: &dyn MembershipFactory) {
    let (site, partition) = (Site::new(factory).await, Partition::new(0));
    let append = |numbers: std::ops::Range<usize>| {
        let batch = Batch::many(numbers.map(|number| (partition, record("a", number))));
        soon(site.log.append(batch), "an append did not complete")
    };
    append(0..1).await;
    let member = site.start().await;
    site.turns.reach(1, 0).await;
    member.stop().await;
    append(1..10).await;
    let Some(trim) = factory.trim(&site.log, partition, Offset::new(5)) else {
        let check = "deleted_records_stop_a_member_unless_it_skips_them";
        return declared(check, "the log cannot be trimmed on demand");
    };
    expect(soon(trim, "a trim did not complete").await, "trim the log");

    let kind = site.start().await.ended().await.map(drop).map_err(|error| error.kind());
    assert_eq!(kind, Err(ErrorKind::Trimmed), "by default, deleted records must stop the consumer");
    let member = site.start_with(|builder| builder.out_of_range(OutOfRange::Earliest)).await;
    eventually(|| site.turns.count() == 6, "reading must continue at the earliest record").await;
    member.stop().await;
}
