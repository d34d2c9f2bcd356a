//! The arithmetic of `plan`.

use serde::Serialize;

/// Capacity is this multiple of the peak rate, because queues grow without bound at full utilisation.
const MARGIN: f64 = 1.5;
const THREADS_PER_CORE: u64 = 4;

/// The arguments of `plan`.
#[derive(Clone, Debug, Default)]
pub(super) struct Workload {
    pub(super) service_ms: f64,
    pub(super) rate: Option<f64>,
    pub(super) groups: Option<u64>,
    pub(super) wait_ms: Option<f64>,
    pub(super) skew: f64,
    pub(super) partitions: Option<u64>,
    pub(super) cores: u64,
}

/// Rates are in records per second. Field names are stable.
#[derive(Debug, Serialize)]
pub(super) struct Plan {
    pub(super) concurrency: u64,
    pub(super) concurrency_min: u64,
    /// For a consumer that handles each partition serially.
    pub(super) partitions: u64,
    pub(super) partitions_min: u64,
    /// Of one key, or one serial partition.
    pub(super) serial_rate: f64,
    /// The highest rate at which the busiest serial partition keeps up.
    pub(super) capacity: f64,
    pub(super) headroom_percent: Option<f64>,
    pub(super) threads: Option<Threads>,
    pub(super) warnings: Vec<String>,
    pub(super) assumptions: Vec<String>,
}

/// Two common rules for the size of a thread pool, which often conflict.
#[derive(Debug, Serialize)]
pub(super) struct Threads {
    pub(super) by_groups: u64,
    pub(super) by_cores: u64,
    /// The time for all active groups to get a turn on `by_cores` threads.
    wait_ms: f64,
    conflict: bool,
}

impl Plan {
    pub(super) fn new(load: &Workload) -> Self {
        let (serial_rate, rate) = (1000.0 / load.service_ms, load.rate.unwrap_or(0.0));
        // Little's law.
        let busy = rate / serial_rate;
        let for_wait = load.lanes_for_wait();
        let usable = |turns: u64| turns.min(load.groups.unwrap_or(u64::MAX));
        let partitions_min = load.partitions_for(busy).max(for_wait);
        let with_margin = load.partitions_for(busy * MARGIN).max(partitions_min);
        let partitions = load
            .partitions
            .unwrap_or_else(|| with_margin.checked_next_power_of_two().unwrap_or(with_margin));
        let lanes = usable(partitions) as f64;
        let capacity = serial_rate / (load.skew + (1.0 - load.skew) / lanes);
        let mut plan = Self {
            concurrency: usable(ceil(busy * MARGIN).max(for_wait).max(load.partitions_if_alone())),
            concurrency_min: usable(ceil(busy).max(for_wait)),
            partitions,
            partitions_min,
            serial_rate: round(serial_rate),
            capacity: round(capacity),
            headroom_percent: load.rate.map(|rate| round((capacity / rate - 1.0) * 100.0)),
            threads: Threads::new(load, partitions),
            warnings: Vec::new(),
            assumptions: load.assumptions(),
        };
        plan.warnings = plan.warnings(load, busy);
        plan
    }

    fn warnings(&self, load: &Workload, busy: f64) -> Vec<String> {
        let mut warnings = Vec::new();
        if busy * load.skew >= 1.0 {
            warnings.push(format!(
                "The busiest key gets {} records/s, but one key is limited to {}. More concurrency \
                 or partitions do not help: batch its records, or use a finer key.",
                round(load.rate.unwrap_or(0.0) * load.skew),
                self.serial_rate
            ));
        } else if let Some(groups) = load.groups.filter(|groups| busy >= *groups as f64) {
            warnings.push(format!(
                "The rate needs {} turns at once, and only {groups} keys are active. Batch \
                 records, or use a finer key.",
                round(busy)
            ));
        } else if self.partitions < self.partitions_min
            || self.headroom_percent.is_some_and(|percent| percent <= 0.0)
        {
            warnings
                .push(format!("{} serial partitions fall behind at the peak.", self.partitions));
        }
        if let Some(wait_ms) = load.wait_ms.filter(|wait_ms| *wait_ms < load.service_ms) {
            warnings.push(format!("One record takes longer than the wait budget of {wait_ms} ms."));
        }
        if let Some((threads, budget)) =
            self.threads.as_ref().filter(|threads| threads.conflict).zip(load.wait_ms)
        {
            warnings.push(format!(
                "The thread rules conflict: {} against {}. On {1} threads a key waits {:.0} ms, \
                 and the budget is {budget} ms. Async handlers need no thread per turn: set the \
                 concurrency instead.",
                threads.by_groups, threads.by_cores, threads.wait_ms
            ));
        }
        warnings
    }
}

impl Threads {
    fn new(load: &Workload, partitions: u64) -> Option<Self> {
        let (groups, budget_ms) = load.groups.zip(load.wait_ms)?;
        let per_partition = (budget_ms / load.service_ms).clamp(1.0, groups as f64);
        let by_groups = ceil(partitions as f64 * per_partition * MARGIN);
        let by_cores = load.cores * THREADS_PER_CORE;
        let wait_ms = round((groups as f64 / by_cores as f64).max(1.0) * load.service_ms);
        Some(Self { by_groups, by_cores, wait_ms, conflict: by_groups > by_cores })
    }
}

impl Workload {
    /// The serial lanes on which every active group gets a turn within the wait budget.
    fn lanes_for_wait(&self) -> u64 {
        let Some((groups, wait_ms)) = self.groups.zip(self.wait_ms) else { return 1 };
        ceil(groups as f64 * self.service_ms / wait_ms).min(groups)
    }

    /// The serial partitions for `busy` turns at once. The busiest one has the busiest key and an
    /// equal share of the rest. If that key alone is too much, only the rest is planned for.
    fn partitions_for(&self, busy: f64) -> u64 {
        let (hot, rest) = (busy * self.skew, busy * (1.0 - self.skew));
        ceil(if hot < 1.0 { rest / (1.0 - hot) } else { rest + 1.0 })
    }

    /// Without a load to plan for, the concurrency matches the partitions that are evaluated.
    fn partitions_if_alone(&self) -> u64 {
        self.partitions.filter(|_| self.rate.is_none() && self.wait_ms.is_none()).unwrap_or(1)
    }

    fn assumptions(&self) -> Vec<String> {
        let mut list = vec![format!(
            "A turn handles one record in {} ms, however many run at once. Retries are not counted.",
            self.service_ms
        )];
        if let Some(rate) = self.rate {
            list.push(format!(
                "The peak of {rate} records/s lasts, and capacity should be {MARGIN} times that."
            ));
        }
        list.push(match self.groups {
            Some(groups) => format!("{groups} keys are active at once."),
            None => "There are more active keys than turns (--keys).".to_owned(),
        });
        if let Some(wait_ms) = self.wait_ms {
            list.push(format!(
                "Each must get a turn within {wait_ms} ms, on {} cores.",
                self.cores
            ));
        }
        list.push(match round(self.skew * 100.0) {
            0.0 => "Records are spread evenly over keys and partitions (--skew).".to_owned(),
            share => {
                format!("The busiest key has {share} % of the records; the rest is spread evenly.")
            }
        });
        if self.partitions.is_none() {
            list.push(
                "The partition count is rounded up to a power of two, by convention.".to_owned(),
            );
        }
        list
    }
}

/// At least 1. Ignores rounding errors, so that an exact quotient is not rounded up.
fn ceil(number: f64) -> u64 {
    ((number - 1e-9).ceil() as u64).max(1)
}

/// To three decimal places.
fn round(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orders() -> Workload {
        Workload { service_ms: 40.0, rate: Some(500.0), cores: 12, ..Workload::default() }
    }

    fn groups() -> Workload {
        Workload {
            service_ms: 10.0,
            rate: None,
            groups: Some(2000),
            wait_ms: Some(200.0),
            ..orders()
        }
    }

    #[test]
    fn two_thousand_groups_within_200_ms_need_100_partitions_rounded_to_128() {
        let plan = Plan::new(&groups());
        assert_eq!((plan.partitions_min, plan.partitions, plan.concurrency), (100, 128, 100));
    }

    #[test]
    fn the_two_thread_rules_are_printed_and_their_conflict_is_flagged() {
        let plan = Plan::new(&groups());
        assert!(plan.warnings[0].contains("3840 against 48. On 48 threads a key waits 417 ms"));
        assert!(Plan::new(&Workload { cores: 960, ..groups() }).warnings.is_empty());
    }

    #[test]
    fn serial_partitions_at_40_ms_handle_25_records_a_second_each() {
        for (partitions, capacity) in [(1, 25.0), (8, 200.0), (32, 800.0)] {
            let plan = Plan::new(&Workload { partitions: Some(partitions), ..orders() });
            assert_eq!((plan.serial_rate, plan.capacity), (25.0, capacity));
            assert_eq!(plan.warnings.is_empty(), partitions == 32);
        }
    }

    #[test]
    fn five_hundred_orders_a_second_need_20_partitions_and_get_32() {
        let plan = Plan::new(&orders());
        assert_eq!((plan.partitions_min, plan.partitions), (20, 32));
        assert_eq!((plan.concurrency_min, plan.concurrency), (20, 30));
        assert_eq!((plan.capacity, plan.headroom_percent), (800.0, Some(60.0)));
    }

    #[test]
    fn skew_and_few_groups_limit_the_capacity() {
        // The busiest key takes 10 of a partition's 25 records/s, which leaves 15 for 490.
        assert_eq!(Plan::new(&Workload { skew: 0.02, ..orders() }).partitions_min, 33);
        let hot = Plan::new(&Workload { skew: 0.1, ..orders() });
        assert!(hot.warnings[0].contains("gets 50 records/s, but one key is limited to 25"));
        let few = Plan::new(&Workload { groups: Some(10), ..orders() });
        assert_eq!((few.concurrency, few.capacity), (10, 250.0));
        assert!(few.warnings[0].contains("only 10 keys"));
    }
}
