//! Follows the handovers of a run, to kill members at their steps and to count what happens in them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use procession_core::{
    Asked, GroupKey, Holding, LetterKind, LogUuid, Observed, Observer, Spot, TurnEnd,
};
use procession_ordercheck::Recorder;

use super::{KILLS, Point, Victim, has_setting};
use crate::history::{Event, Member};
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    pub(super) partition: u32,
    pub(super) epoch: u64,
}

pub(crate) struct Watch {
    pub(crate) recorder: Recorder,
    /// The next handover that reaches such a point loses a member.
    pub(crate) kills: Vec<(Point, Victim)>,
    /// The members that have started, as the recorder knows them.
    recorded: BTreeMap<Member, procession_ordercheck::Member>,
    claims: BTreeMap<Claim, Member>,
    /// The first offset of each open turn.
    open: BTreeSet<(Claim, u64)>,
    handed_over: BTreeSet<Claim>,
    expired: BTreeSet<Claim>,
    /// The turns that have succeeded after their handover, unless their records have begun again.
    results: BTreeSet<(u32, u64)>,
    /// The later records of batches that have ended after their handover.
    batched: BTreeSet<(Claim, u64)>,
}

impl Default for Watch {
    fn default() -> Self {
        Self {
            recorder: Recorder::in_memory(),
            kills: Vec::new(),
            recorded: BTreeMap::new(),
            claims: BTreeMap::new(),
            open: BTreeSet::new(),
            handed_over: BTreeSet::new(),
            expired: BTreeSet::new(),
            results: BTreeSet::new(),
            batched: BTreeSet::new(),
        }
    }
}

impl Watch {
    pub(crate) fn crashed(&mut self, member: Member) {
        if let Some(recorded) = self.recorded.get(&member) {
            recorded.crash();
        }
        self.open.retain(|(claim, _)| self.claims.get(claim) != Some(&member));
    }

    /// The claims with a turn that runs on after its handover.
    fn running(&self) -> impl Iterator<Item = Claim> {
        self.open.iter().map(|(claim, _)| *claim).filter(|it| self.handed_over.contains(it))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running().next().is_some()
    }

    /// Whether this value of an expired entry has the result of a batch.
    pub(super) fn is_late_batch(&self, claim: Claim, value: &str) -> bool {
        let mut batched = self.batched.iter().filter(|(of, _)| *of == claim);
        self.expired.contains(&claim)
            && batched.any(|(_, offset)| value.contains(&format!(" done,{offset},")))
    }
}

/// The handover of `claim` has reached a step. Kills a member, if the scenario has asked for that.
pub(super) fn reached(world: &World, claim: Claim, point: Point) {
    let mut state = world.state();
    let Some(index) = state.watch.kills.iter().position(|(at, _)| *at == point) else { return };
    let (victim, old) = (state.watch.kills[index].1, state.watch.claims.get(&claim).copied());
    let later = state.watch.claims.range(claim..).filter(|(it, _)| it.partition == claim.partition);
    let owner = later.map(|(_, member)| *member).next_back();
    let member = match victim {
        Victim::Old => old,
        Victim::New if owner != old => owner,
        // Until the claim, the newest member is the likeliest owner.
        Victim::New => state.tasks.keys().copied().rfind(|it| Some(*it) != old),
    };
    let Some(member) = member.filter(|it| state.tasks.contains_key(it)) else { return };
    state.watch.kills.remove(index);
    let names = KILLS.iter().filter(|(at, ..)| *at == point);
    state.fired.extend(names.map(|(_, old, new)| if victim == Victim::Old { *old } else { *new }));
    drop(state);
    world.kill(member);
}

/// One member's observer.
pub(super) struct Watcher {
    world: Arc<World>,
    member: Member,
    recorded: procession_ordercheck::Member,
}

impl Watcher {
    pub(super) fn new(world: &Arc<World>, member: Member) -> Self {
        let watch = &mut world.state().watch;
        let recorded = watch.recorder.member(format!("m{member}"));
        watch.recorded.insert(member, recorded.clone());
        Self { world: Arc::clone(world), member, recorded }
    }

    /// Returns the names of what the event shows.
    fn note(&self, watch: &mut Watch, event: &Observed<'_>) -> Vec<(&'static str, bool)> {
        let place = |spot: &Spot<'_>| (spot.partition.get(), spot.offset.get());
        let earlier = |watch: &Watch, own: Claim| -> Vec<Claim> {
            watch.running().filter(|it| it.partition == own.partition && *it < own).collect()
        };
        match event {
            Observed::Owned { holding, .. } => {
                let own = claim(holding);
                let earlier = earlier(watch, own);
                let has_moved = |it: &Claim| watch.claims.range(*it..own).count() > 1;
                let is_own = |it: &Claim| watch.claims.get(it) == Some(&self.member);
                let lacks_setting = !has_setting(&self.world.scenario, self.member);
                let shown = vec![
                    ("second move in a turn", earlier.iter().any(has_moved)),
                    ("move back to the old member", earlier.iter().any(is_own)),
                    ("owner without the setting", !earlier.is_empty() && lacks_setting),
                ];
                watch.claims.insert(own, self.member);
                shown
            }
            Observed::HandedOver { holding } => {
                vec![("handover", watch.handed_over.insert(claim(holding)))]
            }
            Observed::HandoverExpired { holding } => {
                vec![("expiry", watch.expired.insert(claim(holding)))]
            }
            Observed::Began { holding, spot, .. } => {
                let own = claim(holding);
                watch.open.insert((own, spot.offset.get()));
                watch.results.remove(&place(spot));
                // The later records of a batch are reported when it ends.
                if watch.handed_over.contains(&own) {
                    watch.batched.insert((own, spot.offset.get()));
                }
                vec![("other key ran in a handover", !earlier(watch, own).is_empty())]
            }
            Observed::Ended { holding, spot, end, .. } => {
                watch.open.remove(&(claim(holding), spot.offset.get()));
                let is_handed_over = watch.handed_over.contains(&claim(holding));
                if is_handed_over && *end == TurnEnd::Done {
                    watch.results.insert(place(spot));
                }
                vec![("failure in a handover", is_handed_over && *end == TurnEnd::Permanent)]
            }
            Observed::Removed { holding, kind: LetterKind::Parked, .. } => {
                vec![("parking in a handover", !earlier(watch, claim(holding)).is_empty())]
            }
            Observed::Committed { holding, progress, .. } => {
                let partition = holding.partition.get();
                let mut covered =
                    watch.results.range((partition, 0)..(partition, progress.next.get()));
                vec![("result taken over", covered.next().is_some())]
            }
            _ => Vec::new(),
        }
    }
}

impl Observer for Watcher {
    fn observe(&self, event: &Observed<'_>) {
        if self.world.has_crashed(self.member) {
            return;
        }
        self.recorded.observe(event);
        let mut state = self.world.state();
        let shown = self.note(&mut state.watch, event);
        state.fired.extend(shown.into_iter().filter(|(_, is_shown)| *is_shown).map(|it| it.0));
        let step = match event {
            Observed::HandedOver { holding } => Some((claim(holding), Point::AfterMark)),
            Observed::Dropped { holding, .. } => Some((claim(holding), Point::AfterRelease)),
            Observed::HandoverExpired { .. } => {
                state.events.push(Event::Expired);
                None
            }
            _ => None,
        };
        let step = step.filter(|(claim, _)| state.watch.handed_over.contains(claim));
        drop(state);
        if let Some((claim, point)) = step {
            reached(&self.world, claim, point);
        }
    }

    fn asking(&self) -> Asked {
        self.recorded.asking()
    }

    fn send(&self, log: LogUuid, group: &GroupKey, append: &mut dyn FnMut(u64)) {
        self.recorded.send(log, group, append);
    }
}

const fn claim(holding: &Holding<'_>) -> Claim {
    Claim { partition: holding.partition.get(), epoch: holding.epoch.get() }
}
