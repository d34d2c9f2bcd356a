//! Computes the least time that the batch barrier of `Slots` allows, from the batches of a run.
//!
//! A batch takes at least as many turns as its busiest slot has records, and the batches of a partition run one
//! after the other. Commits and fetches count as free.

use std::collections::HashMap;
use std::hash::Hasher;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use pcbench::Args;
use procession::executor::{
    Completed, Explain, Hold, Load, Next, Revoke, Scope, SlotsOptions, Verdict,
};
use procession::{
    Budget, Chunk, Claim, GroupExecutor, Offset, PartitionId, Progress, Slots, Turn, TurnId,
};
use siphasher::sip::SipHasher13;

const SLOTS: usize = 64;
const SEED: (u64, u64) = (42, 43);

/// Totals of the finished batches of each partition.
#[derive(Default)]
pub struct Batches(Arc<Mutex<HashMap<PartitionId, Totals>>>);

#[derive(Default)]
struct Totals {
    batches: u64,
    turns: u64,
    busiest_slot_turns: u64,
}

impl Batches {
    /// `Slots` with its defaults and a fixed seed, which reports its batches here.
    pub fn executor(&self) -> impl GroupExecutor + use<> {
        let slots = Slots::new(SlotsOptions::new().slots(SLOTS as u32).seed(SEED));
        Counted { slots, batch: HashMap::new(), open: HashMap::new(), totals: Arc::clone(&self.0) }
    }

    /// Fields to append to the probe's `line`: the least time with measured and with nominal handler times.
    pub fn fields(&self, args: &Args, line: &str) -> String {
        let totals = self.0.lock().unwrap();
        let batches: u64 = totals.values().map(|it| it.batches).sum();
        let turns: u64 = totals.values().map(|it| it.turns).sum();
        let serial = totals.values().map(|it| it.busiest_slot_turns).max().unwrap_or(0);
        let least = serial.max(turns.div_ceil(args.num("concurrency", 100) as u64)) as f64;
        let mean_ms = line
            .split(' ')
            .find_map(|field| field.strip_prefix("work_ms_mean=")?.parse::<f64>().ok());
        let measured = least * mean_ms.expect("the probe reports work_ms_mean") / 1e3;
        let nominal = least * args.num("work-us", 0) as f64 / 1e6;
        format!(
            " batches={batches} busiest_slot_turns={serial} barrier_s={measured:.3} barrier_nominal_s={nominal:.3}"
        )
    }
}

struct Counted {
    slots: Slots,
    /// For each slot: its turns in the current batch, and whether one is open.
    batch: HashMap<PartitionId, [(u64, bool); SLOTS]>,
    open: HashMap<TurnId, (PartitionId, usize)>,
    totals: Arc<Mutex<HashMap<PartitionId, Totals>>>,
}

/// Repeats the hash of `Slots`. If the two differed, turns would soon overlap in a slot, which `next` checks.
fn slot_of(turn: &Turn) -> usize {
    let mut hasher = SipHasher13::new_with_keys(SEED.0, SEED.1);
    hasher.write_u32(turn.partition().log.get());
    hasher.write_u32(turn.partition().partition.get());
    hasher.write(turn.group().map_or(&[], |key| key.as_ref()));
    (hasher.finish() % SLOTS as u64) as usize
}

impl GroupExecutor for Counted {
    fn next(&mut self, now: Instant) -> Next {
        let next = self.slots.next(now);
        match &next {
            Next::Run(turn) => {
                let slot = slot_of(turn);
                let (turns, busy) =
                    &mut self.batch.entry(turn.partition()).or_insert([(0, false); SLOTS])[slot];
                assert!(!*busy, "`slot_of` no longer matches the hash of `Slots`");
                (*turns, *busy) = (*turns + 1, true);
                self.open.insert(turn.id(), (turn.partition(), slot));
            }
            // `Slots` asks for one commit per batch.
            Next::Commit(claim) => {
                let turns = self
                    .batch
                    .remove(&claim.partition)
                    .unwrap_or([(0, false); SLOTS])
                    .map(|(turns, _)| turns);
                let mut totals = self.totals.lock().unwrap();
                let totals = totals.entry(claim.partition).or_default();
                totals.batches += 1;
                totals.turns += turns.iter().sum::<u64>();
                totals.busiest_slot_turns += turns.iter().max().unwrap_or(&0);
            }
            _ => {}
        }
        next
    }

    fn complete(&mut self, id: TurnId, verdict: Verdict, now: Instant) -> Completed {
        if let Some((partition, slot)) = self.open.remove(&id) {
            self.batch.entry(partition).and_modify(|slots| slots[slot].1 = false);
        }
        self.slots.complete(id, verdict, now)
    }

    fn assign(&mut self, claim: Claim, progress: &Progress, now: Instant) {
        self.slots.assign(claim, progress, now);
    }
    fn admit(&mut self, claim: Claim, chunk: Chunk, now: Instant) {
        self.slots.admit(claim, chunk, now);
    }
    fn gone(&mut self, claim: Claim, offset: Offset, now: Instant) -> Completed {
        self.slots.gone(claim, offset, now)
    }
    fn hold(&mut self, scope: &Scope, how: Option<Hold>) {
        self.slots.hold(scope, how);
    }
    fn revoke(&mut self, claim: Claim, how: Revoke) -> usize {
        self.slots.revoke(claim, how)
    }
    fn progress(&mut self, claim: Claim) -> Option<Progress> {
        self.slots.progress(claim)
    }
    fn committed(&mut self, claim: Claim, progress: &Progress) {
        self.slots.committed(claim, progress);
    }
    fn credit(&mut self) -> Option<(Claim, Budget)> {
        self.slots.credit()
    }
    fn is_full(&self, claim: Claim) -> bool {
        self.slots.is_full(claim)
    }
    fn explain(&self, scope: &Scope) -> Option<Explain> {
        self.slots.explain(scope)
    }
    fn load(&self) -> Load {
        self.slots.load()
    }
    fn held(&self, claim: Claim) -> Option<Budget> {
        self.slots.held(claim)
    }
    fn cancel_back_off(&mut self, scope: &Scope) {
        self.slots.cancel_back_off(scope);
    }
}
