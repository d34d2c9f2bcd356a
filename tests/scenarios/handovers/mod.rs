//! Scenarios with `hand_over_after`: slow turns, moves, kills at each step of a handover, and failing controls.
//!
//! The usual oracle judges them, and `ordercheck` judges what the members' observers report.

mod draw;
mod store;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use procession::ConsumerBuilder;
use procession_ordercheck::{Checker, Options, Report};
use serde::{Deserialize, Serialize};

use self::draw::draw;
pub(crate) use self::store::Controls;
pub(crate) use self::watch::Watch;
use crate::driver::run;
use crate::history::{Event, Fault, Member, Reply};
use crate::scenario::{Feature, Scenario};
use crate::world::World;
use crate::{check, seeds};

const HAND_OVER_AFTER: Duration = Duration::from_secs(2);

/// A step of a handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Point {
    BeforeEntry,
    /// The entry is stored, and the mark is not committed.
    AfterEntry,
    /// The mark is committed, and the partition is not released.
    AfterMark,
    AfterRelease,
    BeforeResult,
    AfterResult,
    BeforeRemoval,
    AfterRemoval,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Victim {
    /// The member that hands its turns over.
    Old,
    /// The partition's next owner.
    New,
}

/// What goes wrong with the stored controls for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Trouble {
    FailedWrites,
    /// A write is stored, and returns an error.
    LostReplies,
    /// A write returns when the trouble ends.
    SlowWrites,
    /// A write returns an error, and is stored after the trouble, in any order.
    LateWrites,
    FailedLoads,
    /// A load returns when the trouble ends, with the entries of its start.
    SlowLoads,
}

/// Each step, with the coverage names for a kill of the old member and of the new one.
const KILLS: [(Point, &str, &str); 8] = [
    (Point::BeforeEntry, "old killed before the entry", "new killed before the entry"),
    (Point::AfterEntry, "old killed after the entry", "new killed after the entry"),
    (Point::AfterMark, "old killed after the mark", "new killed after the mark"),
    (Point::AfterRelease, "old killed after the release", "new killed after the release"),
    (Point::BeforeResult, "old killed before a result", "new killed before a result"),
    (Point::AfterResult, "old killed after a result", "new killed after a result"),
    (Point::BeforeRemoval, "old killed before the removal", "new killed before the removal"),
    (Point::AfterRemoval, "old killed after the removal", "new killed after the removal"),
];

/// What else a sample of runs must show.
const EFFECTS: [&str; 22] = [
    "handover",
    "handover without any fault",
    "result taken over",
    "expiry",
    "failed write",
    "lost reply",
    "slow write",
    "late write",
    "failed load",
    "slow load",
    "batch result after the lease",
    "second move in a turn",
    "move back to the old member",
    "owner without the setting",
    "other key ran in a handover",
    "failure in a handover",
    "parking in a handover",
    "resize in a handover",
    "seek in a handover",
    "seek refused in a handover",
    "skip refused in a handover",
    "all rules of ordercheck",
];

#[test]
fn handovers_keep_order_through_kills_and_failing_controls() {
    let fixed = 0..240;
    let seeds = seeds(fixed.clone());
    let is_sample = seeds == fixed || seeds.end - seeds.start >= 1000;
    let coverage = check(seeds, draw);
    let missing: Vec<_> = features().filter(|it| coverage[it] == 0).collect();
    assert!(missing.is_empty() || !is_sample, "no run exercised: {missing:?}");
}

#[test]
fn both_oracles_catch_a_planted_early_release() {
    let planted = (0..12).map(|seed| {
        let mut scenario = draw(seed);
        scenario.features.insert(Feature::EarlyRelease);
        run(&scenario)
    });
    let overlaps = planted.filter(|it| it.fault.as_ref().is_some_and(|it| it.rule == "overlap"));
    let reports: Vec<_> = overlaps.map(|it| report(&it.observed).expect("well-formed")).collect();
    assert!(reports.len() >= 4, "only {} of 12 runs overlap", reports.len());
    for report in reports {
        assert!(report.count(1) > 0, "{report}");
    }
}

/// The names that the coverage counts.
pub(crate) fn features() -> impl Iterator<Item = &'static str> {
    KILLS.into_iter().flat_map(|(_, old, new)| [old, new]).chain(EFFECTS)
}

pub(crate) fn configure(
    builder: ConsumerBuilder,
    world: &Arc<World>,
    member: Member,
) -> ConsumerBuilder {
    let builder = builder
        .backend(
            procession::backend::BackendParts::new().controls(store::Store::new(world, member)),
        )
        .observer(watch::Watcher::new(world, member));
    if has_setting(&world.scenario, member) {
        builder.hand_over_after(HAND_OVER_AFTER)
    } else {
        builder
    }
}

fn has_setting(scenario: &Scenario, member: Member) -> bool {
    !scenario.has(Feature::MixedSettings) || !member.is_multiple_of(3)
}

/// Checks what the oracle does not: the observed history, and that only a fault ends a lease.
pub(crate) fn judge(world: &World, events: &[Event], observed: &str) -> Result<(), Fault> {
    let has_fault = events.iter().any(|it| matches!(it, Event::Crashed(_) | Event::Troubled(..)));
    if !has_fault && events.iter().any(|it| matches!(it, Event::Expired)) {
        return Err(Fault::new("expiry without a fault", "a lease has ended"));
    }
    if !has_fault && world.state().fired.contains("result taken over") {
        world.fire("handover without any fault");
    }
    // Observers do not hear of commands that change the progress or the letters directly.
    let is_complete = !events.iter().any(
        |it| matches!(it, Event::Returned(reply) if !matches!(reply, Reply::Refused(_) | Reply::Resized)),
    );
    if is_complete && world.state().fired.contains("handover") {
        world.fire("all rules of ordercheck");
    }
    let report = report(observed)?;
    match report.anomalies.iter().find(|it| is_complete || matches!(it.code, 1 | 7)) {
        Some(anomaly) => Err(Fault::new("ordercheck", anomaly.to_string())),
        None if report.counts.zombies > 0 => Err(Fault::new("zombie", report.to_string())),
        None => Ok(()),
    }
}

fn report(observed: &str) -> Result<Report, Fault> {
    let mut checker = Checker::new(Options { partition_scope: true, ..Options::default() });
    let read = observed.lines().try_for_each(|line| checker.line(line));
    read.map_err(|error| Fault::new("malformed history", error.to_string()))?;
    Ok(checker.finish())
}
