//! Is a handler right when members crash and records come again? Two bookkeepers go through the
//! same two hundred simulated runs, with kills, power cuts and handoffs: one that adds up whatever
//! it is given, and one that remembers what it has.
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

use procession::{RecordId, Stored};
use procession_sim::Simulation;

/// What survives everything: the balances, and which records are booked.
#[derive(Default)]
struct Books {
    balances: BTreeMap<String, u64>,
    booked: BTreeSet<RecordId>,
}

type Bank = Mutex<Books>;

/// Every record is worth what it says; at the end each balance is the sum of its group's records.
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
    let careful = simulation().run(|turn, stage, bank| async move {
        stage.step().await; // wherever the real handler waits, a crash may come
        let stored = turn.record();
        let Books { balances, booked } = &mut *lock(&bank);
        // One transaction: the effect, and the record's id.
        if booked.insert(turn.record_id()) {
            *balances.entry(group_of(stored)).or_default() += amount_of(stored);
        }
        Ok::<_, io::Error>(())
    });
    let hasty = simulation().run(|turn, stage, bank| async move {
        stage.step().await;
        *lock(&bank).balances.entry(group_of(turn.record())).or_default() +=
            amount_of(turn.record());
        Ok::<_, io::Error>(())
    });
    match &careful {
        Ok(coverage) => println!("the careful one went through {} crashes", coverage.crashes),
        Err(failed) => println!("the careful one failed: {failed}"),
    }
    match &hasty {
        Ok(_) => println!("the hasty one was not found out"),
        Err(failed) => println!("the hasty one was found out:\n{failed}"),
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
    // A handler that panicked under it left whole books: it holds no await.
    bank.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
