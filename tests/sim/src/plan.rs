//! The parameters of a run, generated from its seed.

use crate::bug::Bug;
use crate::scheduler::Choice;

/// The parameters of a run. The same plan always gives the same history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed of all remaining randomness in the run.
    pub seed: u64,
    /// How many records are sent.
    pub records: u32,
    /// The number of groups. The first few get most of the records.
    pub groups: u32,
    /// Partitions of the log.
    pub partitions: u32,
    /// Subscriptions that read it.
    pub subscriptions: u32,
    /// The maximum members per subscription.
    pub members: u32,
    /// The number of producers, each with its own groups.
    pub producers: u32,
    /// The faults, in order.
    pub faults: Vec<Fault>,
    /// A bug to inject into the library.
    pub planted: Option<Bug>,
    pub(crate) coordinated: bool,
    /// A producer that does not know what became of a record may send it once more.
    pub(crate) sends_again: bool,
    pub(crate) choice: Choice,
    pub(crate) consumer: ConsumerPlan,
    pub(crate) log: LogPlan,
    pub(crate) handler: HandlerPlan,
    pub(crate) policy: PolicyPlan,
}

/// What happens to records that fail for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PolicyPlan {
    Stop,
    Skip,
    Block,
    Dead,
    Cascade,
    Park,
}

impl PolicyPlan {
    fn draw(r: &mut fastrand::Rng) -> Self {
        use PolicyPlan::{Block, Cascade, Dead, Park, Skip, Stop};
        pick(r, &[Stop, Stop, Stop, Skip, Block, Dead, Cascade, Park, Park])
    }

    /// Whether they go into a log.
    pub(crate) const fn has_log(self) -> bool {
        matches!(self, Self::Dead | Self::Cascade | Self::Park)
    }
}

/// A fault, and when it is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The number of sends and started turns before the fault.
    pub after: u32,
    /// Further scheduler steps before the fault.
    pub steps: u32,
    /// The kind of fault.
    pub what: What,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum What {
    /// The process is killed. Data already written to the operating system survives.
    Kill,
    /// The machine loses power: unsynced pages are kept or lost, in any order.
    PowerCut,
    /// The process or the machine dies in the middle of a later disk write.
    DieInWrite {
        /// The number of disk changes that complete first.
        changes: u8,
        /// How much of the last write survives, in 64ths.
        part: u8,
        /// Whether the machine dies too.
        power: bool,
    },
    /// A sync fails. The log stops, and its process restarts.
    FailSync,
    /// A write fails halfway. The log stops, and its process restarts.
    TornWrite,
    /// The disk has only this many bytes free, for this many milliseconds.
    DiskFull(u32, u32),
    /// A member is dropped without shutting down.
    MemberCrash,
    /// A member shuts down cleanly.
    MemberLeaves,
    /// An absent member rejoins.
    MemberJoins,
    /// A member is paused for this many milliseconds.
    Stall(u32),
    /// A member keeps running, but misses its heartbeats for this many milliseconds.
    Unheard(u32),
    /// The coordinator moves partitions back and forth.
    Shuffle,
    /// The clock jumps forward by this many milliseconds.
    ClockJump(u32),
    /// The wall clock is adjusted by this many milliseconds.
    WallJump(i64),
    /// This many requests to the offset store fail.
    StoreTrouble(u8),
    /// Not a fault: an operator redrives every permanently failed record.
    Redrive,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerPlan {
    /// None: everything in the member's own future.
    pub(crate) workers: usize,
    pub(crate) concurrency: usize,
    pub(crate) budget_records: u64,
    pub(crate) budget_bytes: u64,
    pub(crate) batch: u32,
    pub(crate) linger_ms: u64,
    pub(crate) commit_ms: u64,
    pub(crate) drain_ms: u64,
    pub(crate) interval_ms: u64,
    pub(crate) attempts: u32,
    pub(crate) turns_per_second: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogPlan {
    pub(crate) segment_bytes: u64,
    pub(crate) round_bytes: usize,
    pub(crate) payload_bytes: usize,
    pub(crate) groups_max: usize,
    /// Of eight steps that could be the log's, so many are not.
    pub(crate) slow: u8,
}

/// Of a thousand turns, so many are so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HandlerPlan {
    pub(crate) slow: u32,
    pub(crate) blocks: u32,
    pub(crate) fails: u32,
    pub(crate) panics: u32,
    pub(crate) permanent: u32,
    /// The longest slow turn.
    pub(crate) slow_ms: u32,
}

impl Plan {
    /// The plan of a seed.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed ^ 0x5eed_0f0a_71a9);
        let r = &mut random;
        let records = r.u32(80..260);
        let groups = if r.u8(..4) == 0 { r.u32(1..6) } else { r.u32(8..80) };
        let partitions = pick(r, &[1, 1, 2, 3, 4, 6]);
        let subscriptions = if r.u8(..5) == 0 { 2 } else { 1 };
        let members = r.u32(1..5);
        let coordinated = r.bool();
        let choice =
            pick(r, &[Choice::Any, Choice::Any, Choice::Fair, Choice::Unfair, Choice::Ranks]);
        let consumer = ConsumerPlan::draw(r);
        let log = LogPlan::draw(r);
        let mut handler = HandlerPlan::draw(r);
        let marks = records * (1 + subscriptions);
        let mut faults: Vec<Fault> =
            (0..r.u32(2..9)).map(|_| draw_fault(r, marks, coordinated)).collect();
        let producers = r.u32(1..4);
        let policy = PolicyPlan::draw(r);
        if policy != PolicyPlan::Stop {
            handler.permanent = pick(r, &[5, 20, 100]);
        }
        if policy.has_log() {
            for _ in 0..r.u32(..4) {
                let (after, steps) = (r.u32(..marks), r.u32(..60));
                faults.push(Fault { after, steps, what: What::Redrive });
            }
        }
        faults.sort_by_key(|fault| fault.after);
        Self {
            seed,
            records,
            groups,
            partitions,
            subscriptions,
            members,
            producers,
            faults,
            planted: None,
            coordinated,
            sends_again: true,
            choice,
            consumer,
            log,
            handler,
            policy,
        }
    }
}

impl ConsumerPlan {
    fn draw(r: &mut fastrand::Rng) -> Self {
        let odd = r.u8(..4) == 0;
        Self {
            workers: r.usize(0..4),
            concurrency: pick(r, &[1, 2, 4, 8, 32]),
            budget_records: if odd { r.u64(1..12) } else { 10_000 },
            budget_bytes: if r.u8(..6) == 0 { r.u64(1..4000) } else { 8 << 20 },
            batch: if r.u8(..4) == 0 { r.u32(2..6) } else { 1 },
            linger_ms: pick(r, &[0, 0, 5, 40]),
            commit_ms: pick(r, &[0, 5, 20, 100, 100]),
            drain_ms: pick(r, &[20, 200, 5_000]),
            interval_ms: if r.u8(..12) == 0 { 3 } else { 0 },
            attempts: pick(r, &[8, 8, 8, 3]),
            turns_per_second: (r.u8(..16) == 0).then_some(500),
        }
    }
}

impl LogPlan {
    fn draw(r: &mut fastrand::Rng) -> Self {
        Self {
            segment_bytes: pick(r, &[24 << 10, 32 << 10, 64 << 10]),
            round_bytes: pick(r, &[2 << 10, 4 << 10, 8 << 10]),
            payload_bytes: pick(r, &[8, 40, 200, 600]),
            groups_max: pick(r, &[1000, 1000, 8]),
            slow: pick(r, &[1, 4, 4, 7]),
        }
    }
}

impl HandlerPlan {
    /// Nothing goes wrong.
    pub(crate) const CALM: Self =
        Self { slow: 0, blocks: 0, fails: 0, panics: 0, permanent: 0, slow_ms: 1 };

    fn draw(r: &mut fastrand::Rng) -> Self {
        Self {
            slow: pick(r, &[0, 100, 400]),
            blocks: pick(r, &[0, 0, 20]),
            fails: pick(r, &[0, 50, 150]),
            panics: pick(r, &[0, 20]),
            permanent: pick(r, &[0, 0, 0, 4]),
            slow_ms: pick(r, &[5, 50, 400]),
        }
    }
}

fn pick<T: Copy>(r: &mut fastrand::Rng, from: &[T]) -> T {
    from[r.usize(..from.len())]
}

fn draw_fault(r: &mut fastrand::Rng, marks: u32, coordinated: bool) -> Fault {
    let what = match r.u32(..if coordinated { 26 } else { 22 }) {
        0 | 1 => What::Kill,
        2 | 3 => What::PowerCut,
        4..=7 => What::DieInWrite { changes: r.u8(1..6), part: r.u8(..65), power: r.bool() },
        8 => What::FailSync,
        9 => What::TornWrite,
        10 => What::DiskFull(r.u32(..4000), r.u32(50..2000)),
        11 | 12 => What::MemberCrash,
        13 | 14 => What::MemberLeaves,
        15 => What::MemberJoins,
        16 => What::ClockJump(r.u32(1..5000)),
        17 => What::WallJump(r.i64(-7_200_000..7_200_000)),
        18 => What::StoreTrouble(r.u8(1..5)),
        19..=21 => What::Stall(if r.bool() { r.u32(1..300) } else { r.u32(1000..6000) }),
        22 | 23 => What::Shuffle,
        _ => What::Unheard(r.u32(500..6000)),
    };
    Fault { after: r.u32(..marks), steps: r.u32(..60), what }
}
