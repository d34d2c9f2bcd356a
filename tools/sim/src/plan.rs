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
    pub(crate) lag: LagPlan,
}

/// What makes groups lag, and what disturbs their isolation. The default does neither.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LagPlan {
    /// The behaviour of the first groups, which have the most records.
    pub(crate) groups: Vec<Lag>,
    /// The longest extra pause of a producer between bursts.
    pub(crate) send_pause_ms: u64,
    /// An isolation or a rejoin may bring the next fault forward.
    pub(crate) attracts_faults: bool,
    /// The store drops the cursors of isolated groups.
    pub(crate) drops_cursors: bool,
    /// From this millisecond on, the largest group hangs until all others are committed.
    pub(crate) stuck_from_ms: Option<u64>,
    pub(crate) reads: Option<ReadPlan>,
}

/// Why a group lags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lag {
    /// Every record takes this many milliseconds.
    Slow(u64),
    /// One record in eight takes up to this many milliseconds.
    Hangs(u64),
    /// Its records fail transiently during every other period of this many milliseconds.
    BacksOff(u64),
    /// One record in ten fails permanently, so the policy blocks or parks the group.
    Poisoned,
}

/// How many reads in a thousand are affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadPlan {
    pub(crate) fails: u32,
    pub(crate) short: u32,
    pub(crate) late: u32,
}

/// What happens to records that fail permanently.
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
    /// The handler's dependency is down for this many milliseconds.
    Outage(u32),
    /// Not a fault: an operator pauses a member through its handle, for this many milliseconds.
    PauseMember(u32),
    /// The same for one partition of a member.
    PausePartition(u32),
    /// The same for one of the largest groups, in every member.
    PauseGroup(u32),
    /// A member that owns a partition keeps running, but cannot reach its coordinator. Some of the turns that it
    /// starts from now on outlast its lease.
    CutOff {
        /// The milliseconds until the cut. Meanwhile the long turns start, and may leave the member otherwise idle.
        after_ms: u32,
        /// The length of the cut, in milliseconds.
        for_ms: u32,
        /// Whether requests hang, and arrive when the cut ends. Otherwise they fail at once.
        hangs: bool,
        /// Whether the member cannot reach its offset store either.
        store: bool,
    },
    /// For this many milliseconds, the server of a member that owns a partition answers it, but cannot write. The other
    /// members continue with another replica. Some turns outlast the lease.
    CannotWrite(u32),
    /// The coordinator and the offset store answer all members slowly, and all turns outlast the lease.
    SlowServer {
        /// How long each request takes, in milliseconds. A lease has 1,000.
        delay_ms: u32,
        /// The length of the fault, in milliseconds.
        for_ms: u32,
        /// A member's requests also wait while it runs this many turns, as behind a connection pooler.
        pool: Option<u32>,
    },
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
    pub(crate) progress_bytes_max: Option<usize>,
    pub(crate) isolated_groups_max: Option<usize>,
    pub(crate) turn_timeout_ms: Option<u64>,
    /// Applies only if the policy has a log.
    pub(crate) parks_when_full: bool,
    pub(crate) circuit_breaker: bool,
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
    /// The plan of a seed. Three in eight have lagging groups and a small budget, about one in six has
    /// outages and a circuit breaker, one in seven has members that are cut off, and another in seven has servers that
    /// are slow or cannot write.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let mut plan = Self::basic(seed);
        let r = &mut fastrand::Rng::with_seed(seed ^ 0x1a66_1a66_1a66);
        let lags = matches!(seed % 8, 3 | 5 | 7);
        if lags {
            plan.add_lag(r);
        }
        if seed % 16 == 9 || lags && r.u8(..4) == 0 {
            plan.add_outages(r);
        }
        if seed % 7 == 6 {
            plan.add_cuts(r);
        }
        if seed % 7 == 3 {
            plan.add_sick_servers(r);
        }
        plan.faults.sort_by_key(|fault| fault.after);
        plan
    }

    fn add_lag(&mut self, r: &mut fastrand::Rng) {
        self.groups = r.u32(6..40);
        self.partitions = pick(r, &[1, 1, 1, 2, 3]);
        self.handler.slow_ms = 5;
        let consumer = &mut self.consumer;
        consumer.concurrency = pick(r, &[2, 4, 8, 32]);
        (consumer.budget_records, consumer.budget_bytes) = match r.u8(..8) {
            0 => (10_000, r.u64(1000..8000)),
            1 => (10_000, 8 << 20),
            _ => (r.u64(4..32), 8 << 20),
        };
        // With a large budget, only full progress triggers isolation.
        let large = consumer.budget_records == 10_000 && consumer.budget_bytes == 8 << 20;
        consumer.progress_bytes_max =
            if large { Some(120) } else { (r.u8(..3) == 0).then(|| pick(r, &[120, 160, 400])) };
        consumer.isolated_groups_max = pick(r, &[None, None, None, Some(1)]);
        consumer.turn_timeout_ms = (r.u8(..8) == 0).then_some(500);
        consumer.parks_when_full = r.u8(..4) == 0;
        let kinds = if self.policy == PolicyPlan::Stop { 4 } else { 6 };
        let lag = |r: &mut fastrand::Rng| match r.u8(..kinds) {
            0 | 1 => Lag::Slow(r.u64(10..80)),
            2 => Lag::Hangs(r.u64(300..3000)),
            3 => Lag::BacksOff(r.u64(200..900)),
            _ => Lag::Poisoned,
        };
        self.lag = LagPlan {
            groups: (0..r.u8(1..5)).map(|_| lag(r)).collect(),
            send_pause_ms: pick(r, &[0, 0, 60, 200]),
            attracts_faults: r.bool(),
            drops_cursors: r.u8(..8) == 0,
            reads: r.bool().then(|| ReadPlan {
                fails: pick(r, &[0, 30, 150]),
                short: pick(r, &[0, 500, 1000]),
                late: pick(r, &[0, 100, 500]),
            }),
            stuck_from_ms: (r.u8(..3) == 0).then(|| r.u64(..600)),
        };
        if self.lag.stuck_from_ms.is_some() {
            self.consumer.turn_timeout_ms = None;
            // With room for at most two cursors, the consumer may fall back to back-pressure.
            let consumer = &mut self.consumer;
            consumer.progress_bytes_max = consumer.progress_bytes_max.map(|bytes| bytes.max(1000));
        }
        self.add_faults(r, |r| match r.u8(..6) {
            0 | 1 => What::PauseGroup(r.u32(200..3000)),
            2 => What::PausePartition(r.u32(1..1500)),
            3 => What::MemberLeaves,
            4 => What::MemberCrash,
            _ => What::MemberJoins,
        });
    }

    fn add_outages(&mut self, r: &mut fastrand::Rng) {
        self.consumer.circuit_breaker = true;
        self.add_faults(r, |r| What::Outage(r.u32(100..6000)));
        self.add_faults(r, |r| {
            let ms = r.u32(1..2000);
            pick(r, &[What::PauseMember(ms), What::PausePartition(ms), What::PauseGroup(ms)])
        });
    }

    /// Lets only the end of a lease stop a long turn.
    fn use_leases(&mut self) {
        self.coordinated = true;
        self.members = self.members.max(2);
        // A blocked thread would excuse the overlaps, and a timeout would end the turns before the lease does.
        self.handler.blocks = 0;
        self.consumer.turn_timeout_ms = None;
    }

    fn add_sick_servers(&mut self, r: &mut fastrand::Rng) {
        self.use_leases();
        self.consumer.circuit_breaker = true;
        self.add_faults(r, |r| What::CannotWrite(r.u32(500..4000)));
        self.add_faults(r, |r| What::SlowServer {
            delay_ms: r.u32(..600),
            for_ms: r.u32(500..4000),
            pool: pick(r, &[None, None, Some(3)]),
        });
    }

    fn add_cuts(&mut self, r: &mut fastrand::Rng) {
        self.use_leases();
        self.add_faults(r, |r| What::CutOff {
            after_ms: if r.bool() { 0 } else { r.u32(1..1500) },
            for_ms: r.u32(500..4000),
            hangs: r.bool(),
            store: r.bool(),
        });
    }

    fn add_faults(&mut self, r: &mut fastrand::Rng, draw: impl Fn(&mut fastrand::Rng) -> What) {
        let marks = self.records * (1 + self.subscriptions);
        for _ in 0..r.u8(1..4) {
            self.faults.push(Fault { after: r.u32(..marks), steps: r.u32(..60), what: draw(r) });
        }
    }

    /// The plan of a seed without lagging groups, outages or pauses.
    pub(crate) fn basic(seed: u64) -> Self {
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
            lag: LagPlan::default(),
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
            progress_bytes_max: None,
            isolated_groups_max: None,
            turn_timeout_ms: None,
            parks_when_full: false,
            circuit_breaker: false,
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
