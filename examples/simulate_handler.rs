//! Tests handlers under crashes and redelivery. Two handlers go through the same 200 simulated runs
//! with kills, power cuts and handoffs. The *hasty* one applies every delivery; the *careful* one
//! is idempotent.
//!
//! ```sh
//! cargo run --release --example simulate_handler
//! ```
//!
//! The last line is `careful=ok hasty=found`; exit code 1 if it is anything else.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::ExitCode;
use std::sync::Mutex;

use procession::{RecordId, Stored, Timestamp};
use procession_sim::Simulation;

/// The durable state: the balances, and the records already booked.
#[derive(Default)]
struct Books {
    balances: BTreeMap<String, u64>,
    /// A restored log reuses ids, so the log time is a part of the key.
    booked: BTreeSet<(RecordId, Timestamp)>,
}

type Bank = Mutex<Books>;

/// Each balance must be the sum of its group's records.
fn balances_are_right(bank: &Bank, records: &[Stored]) -> Result<(), String> {
    let mut due: BTreeMap<String, u64> = BTreeMap::new();
    for stored in records {
        *due.entry(group_of(stored)).or_default() += amount_of(stored);
    }
    let balances = &lock(bank).balances;
    match due.iter().find(|(group, amount)| balances.get(*group) != Some(amount)) {
        None => Ok(()),
        Some((group, due)) => {
            let has = balances.get(group).copied().unwrap_or(0);
            Err(format!("the balance of {group} is {has}, it should be {due}"))
        }
    }
}

fn simulation() -> Simulation<Bank> {
    Simulation::new(Bank::default)
        .seeds(200)
        .groups(20)
        .payload(|number, _group| (number + 1).to_string().into_bytes())
        .check(balances_are_right)
}

fn main() -> ExitCode {
    let careful = simulation().run(|turn, context, bank| async move {
        context.step().await; // wherever the real handler waits, a crash may come
        let stored = turn.record();
        let Books { balances, booked } = &mut *lock(&bank);
        // One transaction: the effect, and the record's id.
        if booked.insert((turn.record_id(), stored.log_time)) {
            *balances.entry(group_of(stored)).or_default() += amount_of(stored);
        }
        Ok::<_, io::Error>(())
    });
    let hasty = simulation().run(|turn, context, bank| async move {
        context.step().await;
        *lock(&bank).balances.entry(group_of(turn.record())).or_default() +=
            amount_of(turn.record());
        Ok::<_, io::Error>(())
    });
    match &careful {
        Ok(coverage) => println!("the idempotent handler survived {} crashes", coverage.crashes),
        Err(failed) => println!("the idempotent handler failed: {failed}"),
    }
    match &hasty {
        Ok(_) => println!("the non-idempotent handler's bug was not detected"),
        Err(failed) => println!("the non-idempotent handler's bug was detected:\n{failed}"),
    }
    let right = careful.is_ok() && hasty.is_err();
    println!(
        "careful={} hasty={}",
        if careful.is_ok() { "ok" } else { "failed" },
        if hasty.is_err() { "found" } else { "missed" }
    );
    if right { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn group_of(stored: &Stored) -> String {
    stored.key().map(ToString::to_string).unwrap_or_default()
}

fn amount_of(stored: &Stored) -> u64 {
    String::from_utf8_lossy(stored.payload()).parse().unwrap_or(0)
}

fn lock(bank: &Bank) -> std::sync::MutexGuard<'_, Books> {
    // No update spans an await, so the state is consistent even after a panic.
    bank.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
