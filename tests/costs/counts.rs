//! The counts of the calling thread, and their comparison with `limits.txt`.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::{array, env, fs};

use crate::disk::CALLS;
use crate::support::counting::ALLOCATIONS;

const NAMES: [&str; 6] = ["allocations", "reads", "read_kib", "writes", "written_kib", "syncs"];
/// Each line is `workload.name total`.
const LIMITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/costs/limits.txt");
const UPDATE: &str = "PROCESSION_UPDATE_COSTS";

/// Totals, in the order of [`NAMES`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Costs([u64; NAMES.len()]);

impl Costs {
    pub(crate) fn now() -> Self {
        let calls = CALLS.get();
        let (read_kib, written_kib) = (calls.read_bytes >> 10, calls.written_bytes >> 10);
        Self([ALLOCATIONS.get(), calls.reads, read_kib, calls.writes, written_kib, calls.syncs])
    }

    pub(crate) fn since(before: Self) -> Self {
        let now = Self::now();
        Self(array::from_fn(|at| now.0[at] - before.0[at]))
    }

    /// Allows 2 % and 5 more than each limit, for changes in dependencies and the standard library.
    #[track_caller]
    pub(crate) fn check(self, workload: &str, records: usize) {
        let keys = NAMES.map(|name| format!("{workload}.{name}"));
        let counts: BTreeMap<_, _> = keys.into_iter().zip(self.0).collect();
        println!("{records} records: {counts:?}");
        let limits = limits(env::var_os(UPDATE).map(|_| &counts));
        for (key, count) in counts {
            let limit = limits.get(&key).copied().unwrap_or(0);
            assert!(
                count <= limit + limit / 50 + 5,
                "{key} rose from {:.4} to {:.4} per record; if that is intended, run \
                 `{UPDATE}=1 cargo test --test costs` and commit limits.txt",
                limit as f64 / records as f64,
                count as f64 / records as f64,
            );
        }
    }
}

/// Reads the limits, after storing `updates` among them.
fn limits(updates: Option<&BTreeMap<String, u64>>) -> BTreeMap<String, u64> {
    static FILE: Mutex<()> = Mutex::new(());
    let _locked = FILE.lock().unwrap_or_else(PoisonError::into_inner);
    let parse = |line: &str| {
        let entry = line.split_once(' ').and_then(|(key, n)| Some((key.into(), n.parse().ok()?)));
        entry.unwrap_or_else(|| panic!("{LIMITS}: `{line}` is not a name and a count"))
    };
    let text = fs::read_to_string(LIMITS).unwrap();
    let mut limits: BTreeMap<String, u64> = text.lines().map(parse).collect();
    if let Some(updates) = updates {
        limits.extend(updates.clone());
        let lines = limits.iter().map(|(key, limit)| format!("{key} {limit}\n"));
        fs::write(LIMITS, lines.collect::<String>()).unwrap();
    }
    limits
}
