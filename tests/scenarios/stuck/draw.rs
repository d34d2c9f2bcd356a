//! Draws cases from seeds. The numbers lie on both sides of the library's thresholds.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;

use super::capacity::hung_bytes_max;
use super::case::{
    Case, Condition, DEFAULT_BUDGET, GIVE_UP_AFTER, KeySet, Layout, OnFailure, Setting, Step,
    TenantFunction,
};
use crate::scenario::pick;

/// A consumer reads past stuck records at a limited rate, so their total size must not explain a long wait.
const BACKLOG_BYTES_MAX: usize = 4 << 30;
const TENANTS_MAX: usize = 500;
const CHECKLIST_KEYS_MAX: usize = 20_000;
/// An open breaker must probe stuck keys to find the healthy ones among them. It tries this many within 30 s.
const PROBED_KEYS_MAX: usize = 36;
/// Keeps the failing tenants below 100. From there on they share their probes, and each search would take longer.
const OTHER_TENANTS_MAX: usize = 99 - PROBED_KEYS_MAX;
/// Around the breaker's 10 keys, the crash guard's 17 and 64 marks, Kafka's 110 to 140 cursors and 1,000 gaps, and the
/// 240 and 256 workers.
const FEW_KEYS: &[usize] =
    &[1, 2, 3, 7, 9, 11, 16, 20, 40, 63, 70, 85, 150, 239, 256, 300, 600, 1_100];
/// Around the workers' reserve, Kafka's 30 cursors, and the 10 and 100 failing tenants that the breaker counts.
const STUCK_TENANTS: &[usize] = &[1, 1, 1, 2, 4, 9, 13, 20, 35, 80, 101, 120, 300, 498];

/// Keys or tenants are stuck, and the member is killed up to five times.
pub(super) fn stuck(seed: u64) -> Case {
    let mut author = Author::new(seed);
    let (budgets, keys, records_max): (&[u64], &[usize], _) = match author.random.u8(..200) {
        0 => (&[DEFAULT_BUDGET], &[20_000, 60_000], 150_000),
        1..8 => (&[20_000, DEFAULT_BUDGET], &[300, 1_100, 3_000, 8_000], 30_000),
        _ => (&[256, 1_000, 1_000, 4_000, 4_000, DEFAULT_BUDGET], FEW_KEYS, 6_000),
    };
    author.case.budget = author.pick(budgets);
    let healthy_tenants = author.pick(&[2, 3, 20, 200]);
    author.add_healthy(healthy_tenants);
    author.maybe(2, Step::Start);
    let mut stuck = Vec::new();
    for nth in 0..author.pick(&[1, 1, 2, 2, 3]) {
        let keys = author.pick(if nth == 0 { keys } else { FEW_KEYS });
        let tenants = author.pick(STUCK_TENANTS).min(TENANTS_MAX - author.case.tenants());
        let set = if tenants > 0 && author.random.bool() {
            let keys = keys.max(tenants * author.pick(&[1, 3, 12]));
            author.add_stuck_tenants(tenants, keys)
        } else {
            let tenants = author.pick(&[1, 1, healthy_tenants]);
            author.add_stuck_keys(tenants, keys)
        };
        let backlog = (author.case.budget as usize * 2).min(records_max);
        let long = (backlog / author.case.sets[set].keys).max(1) as u32;
        let records = author.pick(&[1, 2.min(long), long, long]);
        author.send_stuck(set, records);
        stuck.push(set);
    }
    author.send_healthy();
    for _ in 0..author.pick(&[0, 1, 1, 2]) {
        match author.random.u8(..5) {
            0 => author.case.steps.push(Step::Stop),
            _ => author.kill(),
        }
        if author.random.u8(..3) == 0 {
            let set = author.pick(&stuck);
            author.send_stuck(set, 1);
        }
        author.send_healthy();
    }
    author.finish()
}

/// As [`stuck`], but with the settings of docs/production.md, and within the limits of docs/limits.md.
pub(super) fn checklist(seed: u64) -> Case {
    use Setting::*;
    let mut case = stuck(seed);
    (case.policy, case.budget, case.concurrency) = (OnFailure::Park, DEFAULT_BUDGET, 256);
    case.tenant_concurrency = None;
    case.settings.retain(|it| matches!(it, Tenants | KafkaLimit | UnlimitedRetries));
    case.settings.extend([Breaker, TurnTimeout, NoExcuses]);
    case.settings.extend(case.has(KafkaLimit).then_some(Overflow));
    // From the fifth kill on, the crash guard runs its suspects one at a time.
    let mut kills = 0;
    case.steps.retain(|step| {
        kills += usize::from(*step == Step::Kill);
        *step != Step::Kill || kills < 5
    });
    let has_tenants = case.has(Tenants);
    let is_beside_healthy = |set: &KeySet| !has_tenants || set.tenants.start == 0;
    let opens_breaker =
        case.sets.iter().any(|it| is_beside_healthy(it) && case.fails(it.condition));
    let stuck_sets = case.sets.iter().filter(|it| it.condition != Condition::Healthy).count();
    for set in case.sets.iter_mut().filter(|it| it.condition != Condition::Healthy) {
        let is_probed =
            opens_breaker && is_beside_healthy(set) && set.condition != Condition::Paused;
        let keys_max = if is_probed { PROBED_KEYS_MAX } else { CHECKLIST_KEYS_MAX };
        set.keys = set.keys.min(keys_max / stuck_sets);
        if opens_breaker && !is_beside_healthy(set) {
            set.tenants.end =
                set.tenants.end.min(set.tenants.start + OTHER_TENANTS_MAX / stuck_sets);
        }
    }
    case
}

/// As [`stuck`], but tenants are postponed or have shared rates, and outages end in the policy.
pub(super) fn operated(seed: u64) -> Case {
    let (mut case, mut random) = (stuck(seed), Rng::with_seed(seed ^ (54 << 32)));
    let may_give_up = case.has(Setting::Breaker) && case.policy != OnFailure::Stop;
    case.settings.extend(may_give_up.then_some(Setting::GiveUp));
    let has_tenants = case.has(Setting::Tenants);
    // The other sets share their tenants with healthy keys.
    for set in case.sets.iter_mut().filter(|set| has_tenants && set.tenants.start > 0) {
        let down = if may_give_up { Condition::Failing } else { set.condition };
        set.condition =
            pick(&mut random, &[down, Condition::SharedRate, Condition::TenantPostponed]);
    }
    let wait = Step::WaitMs(2 * GIVE_UP_AFTER.as_millis() as u64);
    case.steps.extend([wait, Step::Send(vec![(0, 1)], Layout::Rounds), Step::Settle]);
    case
}

/// A tenant is isolated. The log is resized and trimmed, and the member restarts with other tenant functions.
pub(super) fn restarts(seed: u64) -> Case {
    use TenantFunction::*;
    let mut author = Author::new(seed);
    author.case.settings.insert(Setting::Tenants);
    author.case.budget = author.pick(&[256, 600]);
    (author.case.partitions, author.case.concurrency) = (author.pick(&[1, 1, 2]), 256);
    let (resizes, deploys) =
        author.pick(&[(true, true), (true, false), (false, true), (false, false)]);
    if !resizes || author.random.bool() {
        author.case.settings.insert(Setting::FileLog);
        author
            .case
            .settings
            .extend((!resizes || author.random.bool()).then_some(Setting::Retention));
    }
    author.add_healthy(3);
    let (few, many) = (author.pick(&[1, 3]), author.pick(&[10, 30]));
    let (keys, tenant) = (author.add_stuck_keys(1, few), author.add_stuck_tenants(1, many));
    let backlog = author.case.budget as u32 * 3 / 2 / many as u32;
    if author.random.bool() {
        author.send_stuck(keys, 1);
        author.send_healthy();
    }
    author.send_stuck(tenant, backlog);
    for _ in 0..author.random.u8(3..9) {
        author.send_healthy();
        let step = match author.random.u8(..10) {
            0..3 if resizes => Step::Resize(author.random.u32(1..5)),
            3..6 if deploys => Step::Deploy(author.pick(&[Original, Renamed, Changed, Removed])),
            6 => Step::Kill,
            7 => Step::Send(vec![(author.pick(&[keys, tenant]), 2)], Layout::Rounds),
            _ => Step::Stop,
        };
        author.case.steps.push(step);
        author.maybe(2, Step::Trim);
    }
    author.send_healthy();
    author.finish()
}

/// Gives half of the cases records that fill the byte budget, and a third of them batches.
pub(super) fn with_sizes(case: Case) -> Case {
    let mut random = Rng::with_seed(case.seed ^ (72 << 32));
    let batch = pick(&mut random, &[1, 1, 1, 1, 4, 64]);
    let bytes = pick(&mut random, &[8, 8, 8, 1 << 10, 20 << 10, 200 << 10, 200 << 10, 1023 << 10]);
    // The simulated disk has small segments.
    let mut bytes_max =
        if case.has(Setting::FileLog) { 8 } else { BACKLOG_BYTES_MAX / case.records() };
    let hung = case.sets.iter().filter(|it| it.condition == Condition::Hung);
    let hung_turns = hung.map(|it| it.keys).sum::<usize>().min(case.concurrency);
    if case.has(Setting::NoExcuses) && hung_turns > 0 {
        bytes_max = bytes_max.min(hung_bytes_max() / hung_turns / batch as usize);
    }
    Case { record_bytes: bytes.min(bytes_max), batch, ..case }
}

struct Author {
    random: Rng,
    case: Case,
    /// The healthy sets, which come first.
    healthy: usize,
    kills: usize,
}

impl Author {
    /// Draws the settings. Those that the guides recommend are the most likely.
    fn new(seed: u64) -> Self {
        use OnFailure::*;
        use Setting::*;
        let mut random = Rng::with_seed(seed ^ (23 << 32));
        let policy = pick(&mut random, &[Park, Park, Park, Park, Park, Block, Block, Stop]);
        let percents = [
            (Tenants, 65),
            (Breaker, 65),
            (ParkWhenFull, if policy == Stop { 0 } else { 25 }),
            (KafkaLimit, 45),
            (TurnTimeout, if policy == Stop { 0 } else { 12 }),
            (UnlimitedRetries, 20),
        ];
        let drawn = percents.into_iter().filter(|(_, percent)| random.u8(..100) < *percent);
        let mut settings: BTreeSet<_> = drawn.map(|it| it.0).collect();
        settings.extend((settings.contains(&KafkaLimit) && random.bool()).then_some(Overflow));
        let case = Case {
            seed,
            partitions: pick(&mut random, &[1, 1, 2, 4]),
            budget: DEFAULT_BUDGET,
            record_bytes: 8,
            batch: 1,
            concurrency: pick(&mut random, &[256, 256, 256, 32]),
            tenant_concurrency: pick(&mut random, &[None, None, Some(20), Some(20), Some(2)]),
            policy,
            settings,
            turn: Duration::from_micros(pick(&mut random, &[0, 200, 5_000])),
            sets: Vec::new(),
            steps: Vec::new(),
        };
        Self { random, case, healthy: 0, kills: 0 }
    }

    fn add_healthy(&mut self, tenants: usize) {
        let keys = self.pick(&[10, 40, 200]).max(tenants);
        self.case.sets.push(KeySet { condition: Condition::Healthy, tenants: 0..tenants, keys });
        if self.random.u8(..3) == 0 {
            self.case.sets.push(KeySet { condition: Condition::Healthy, tenants: 0..1, keys: 200 });
        }
        self.healthy = self.case.sets.len();
    }

    /// Adds stuck keys to tenants that also have healthy ones.
    fn add_stuck_keys(&mut self, tenants: usize, keys: usize) -> usize {
        let condition = self.condition(false);
        self.case.sets.push(KeySet { condition, tenants: 0..tenants, keys });
        self.case.sets.len() - 1
    }

    fn add_stuck_tenants(&mut self, tenants: usize, keys: usize) -> usize {
        let (condition, first) = (self.condition(true), self.case.tenants());
        self.case.sets.push(KeySet { condition, tenants: first..first + tenants, keys });
        self.case.sets.len() - 1
    }

    /// Under `Stop`, only a condition for which the consumer must not stop.
    fn condition(&mut self, is_whole_tenant: bool) -> Condition {
        use Condition::*;
        let case = &self.case;
        let is_tenant = is_whole_tenant && case.has(Setting::Tenants);
        let may_fail = case.policy != OnFailure::Stop || case.has(Setting::UnlimitedRetries);
        let choices = [
            (Hung, 3, true),
            (Failing, 2, may_fail || is_tenant && case.has(Setting::Breaker)),
            (Unavailable, 2, may_fail || case.has(Setting::Breaker)),
            (Postponed, 2, true),
            (Rejected, 2, case.policy != OnFailure::Stop),
            (Paused, 1, true),
            (TenantPaused, 3, is_tenant),
            (Throttled, 1, is_tenant),
        ];
        let fitting = choices.into_iter().filter(|(.., fits)| *fits);
        let weighted: Vec<_> = fitting.flat_map(|(it, weight, _)| vec![it; weight]).collect();
        self.pick(&weighted)
    }

    /// Healthy records among the stuck ones leave gaps in the progress.
    fn send_stuck(&mut self, set: usize, records: u32) {
        let step = match self.random.u8(..3) {
            0 => Step::Send(vec![(set, records), (0, self.pick(&[1, 5]))], Layout::Shuffled),
            1 => Step::Send(vec![(set, records)], Layout::ByKey),
            _ => Step::Send(vec![(set, records)], Layout::Rounds),
        };
        self.case.steps.push(step);
        let wait = self.wait();
        self.maybe(2, wait);
    }

    fn send_healthy(&mut self) {
        let parts = (0..self.healthy).map(|set| (set, self.pick(&[1, 1, 2, 5]))).collect();
        self.case.steps.extend([Step::Send(parts, Layout::Rounds), Step::Settle]);
    }

    /// Kills the member up to three times in a row.
    fn kill(&mut self) {
        let wait = self.wait();
        self.case.steps.extend([wait, Step::Kill]);
        let more = self.pick(&[0, 0, 1, 1, 2]).min(3_usize.saturating_sub(self.kills));
        for _ in 0..more {
            let wait = self.wait();
            self.case.steps.extend([Step::Start, wait, Step::Kill]);
        }
        self.kills += 1 + more;
        self.maybe(2, Step::Start);
    }

    fn wait(&mut self) -> Step {
        Step::WaitMs(self.pick(&[3, 50, 300, 1_000, 1_000, 5_000]))
    }

    fn maybe(&mut self, one_in: u8, step: Step) {
        self.case.steps.extend((self.random.u8(..one_in) == 0).then_some(step));
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        pick(&mut self.random, choices)
    }

    /// Shortens the turns, so that the work itself explains no long wait even with one free worker.
    fn finish(mut self) -> Case {
        self.case.turn = self.case.turn.min(Duration::from_secs(3) / self.case.records() as u32);
        self.case
    }
}
