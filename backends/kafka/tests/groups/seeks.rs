//! Live seeks and skips in a group of two members.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{NotMoved, Offset, Partition, Record, SeekReport, SeekTo, Turn};
use procession_kafka::Protocol;

use crate::support::{Member, Site, Step, sleep, supported};

fn wait_for_turns(site: &Site, turns: usize) {
    let count = |steps: &[Step]| steps.iter().filter(|it| matches!(it, Step::Done(_))).count();
    site.events.wait("replay", |steps| count(steps) >= turns);
}

fn reasons(report: &SeekReport) -> Vec<Option<NotMoved>> {
    report.partitions.iter().map(|it| it.not_moved).collect()
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn each_member_moves_its_own_partitions_back_and_forward() {
    let brokers = crate::support::broker();
    let run = |protocol| {
        let site = Site::new(&brokers, "live-seek", 4).protocol(protocol);
        let members = ["m1", "m2"].map(|name| site.join(name, Duration::ZERO));
        let owns_two = |it: &Member| it.handle.partitions().len() == 2;
        members[0].wait("a stable group", |_| members.iter().all(owns_two));
        let records = site.fill(40, 5);
        let seek = |to| {
            let [first, second] =
                [0, 1].map(|it| block_on(members[it].handle.seek(to).execute()).unwrap());
            for pair in reasons(&first).into_iter().zip(reasons(&second)) {
                let other = Some(NotMoved::NotOwned);
                assert!(
                    pair == (None, other) || pair == (other, None),
                    "{protocol:?}: {first:?} {second:?}"
                );
            }
        };
        wait_for_turns(&site, records);
        seek("-1h".parse().unwrap());
        wait_for_turns(&site, 2 * records);

        members.iter().for_each(|it| _ = it.handle.pause());
        let passed = site.fill(40, 1);
        seek(SeekTo::Latest);
        assert_eq!(site.committed_total(4), records + passed);
        members.iter().for_each(|it| _ = it.handle.resume());
        let later = site.fill(40, 1);
        wait_for_turns(&site, 2 * records + later);
        members.into_iter().for_each(|it| _ = it.leave());
        assert_eq!(
            (site.events.done().len(), site.events.repeats() as usize),
            (records + later, records)
        );
    };
    std::thread::scope(|scope| {
        for protocol in supported([Protocol::Cooperative, Protocol::Eager, Protocol::Consumer]) {
            scope.spawn(move || run(protocol));
        }
    });
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_partition_is_moved_while_another_is_handed_over_and_a_hung_record_is_skipped() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "live-skip", 2);
    // The key `slow` keeps the handoff open.
    let is_held = Arc::new(AtomicBool::new(true));
    let held = Arc::clone(&is_held);
    let work = move |turn: Turn| {
        let (held, key) = (Arc::clone(&held), turn.group().unwrap().to_string());
        async move {
            while key == "slow" && held.load(SeqCst) || turn.payload() == b"hangs" {
                sleep(Duration::from_millis(5)).await;
            }
        }
    };
    let first = site.run(site.builder("m1"), work.clone());
    first.wait_for_partitions(2);
    for partition in 0..2 {
        site.append(partition, [Record::new("slow", "")]);
    }
    site.events.wait("two turns", |steps| {
        steps.iter().filter(|it| matches!(it, Step::Begun(_))).count() == 2
    });
    let second = site.run(site.builder("m2"), work);
    let latest = first.handle.seek(SeekTo::Latest).drain_within(Duration::ZERO);
    let is_moving =
        || reasons(&block_on(latest.dry_run()).unwrap()).contains(&Some(NotMoved::Rebalancing));
    first.wait("a handoff", |_| is_moving());
    let report = block_on(latest.execute()).unwrap();
    let kept = reasons(&report).iter().position(Option::is_none).unwrap();
    assert_eq!(report.partitions[1 - kept].not_moved, Some(NotMoved::Rebalancing));
    is_held.store(false, SeqCst);
    second.wait_for_partitions(1);

    site.append(kept as u32, ["hangs", "runs"].map(|payload| Record::new("a", payload)));
    let hung = Offset::new(1);
    site.events.wait("the hung turn", |steps| {
        steps.iter().any(|it| matches!(it, Step::Begun((_, at)) if *at == hung))
    });
    let skip = block_on(first.handle.skip(Partition::new(kept as u32), hung).execute()).unwrap();
    assert!(skip.is_complete(), "{skip:?}");
    site.events.wait_for(2);
    first.leave();
    second.leave();
    assert_eq!(
        (site.events.done().len(), site.events.repeats(), site.committed_total(2)),
        (2, 0, 4)
    );
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_seek_after_a_static_member_has_stopped_says_that_its_session_must_expire() {
    let site = Site::new(&crate::support::broker(), "static-seek", 1);
    site.fill(1, 1);
    let member = site.clone().set("group.instance.id", "one").set("session.timeout.ms", 45_000);
    assert_eq!(member.finish("m1"), 1);
    let offsets = site.log().offsets(&*site.subscription);
    let error = block_on(offsets.seek(SeekTo::Earliest).execute()).unwrap_err().to_string();
    assert!(error.contains("`group.instance.id`") && error.contains("session"), "{error}");
}
