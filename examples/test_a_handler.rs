//! Tests a handler on a memory log, with no broker, no files and no real waiting.
//!
//! `cargo run --features memory,tokio --example test_a_handler`

use std::sync::Mutex;
use std::time::Duration;

use procession::{BoxError, Failure, MemoryLog, Policy, Record, Retry, Tokio, Turn};

/// The handler under test. The bank answers only at the third attempt.
async fn book(turn: Turn, ledger: &Mutex<Vec<u64>>) -> Result<(), Failure> {
    let amount = String::from_utf8_lossy(turn.payload()).parse().map_err(Failure::corrupt)?;
    tokio::time::sleep(Duration::from_secs(1)).await; // the call to the bank
    if turn.attempt() < 3 {
        return Err(Failure::transient("the bank is unavailable"));
    }
    ledger.lock().expect("not poisoned").push(amount);
    Ok(())
}

// In your own crate, this is `#[tokio::test(start_paused = true)]`.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), BoxError> {
    let log = MemoryLog::new(1);
    for amount in ["10", "ten", "20"] {
        log.producer().send(Record::new("account-1", amount)).await?;
    }

    let ledger = Mutex::default();
    let summary = log
        .subscribe("billing")
        .runtime(Tokio::current()) // so that backoffs use the paused clock
        .retry(Retry::exponential().initial(Duration::from_secs(10)))
        .on_exhausted(Policy::dead_letter(MemoryLog::new(1)))
        .until_end()
        .run_local(|turn| book(turn, &ledger))
        .await?;

    // Assert after the run, because a panic in the handler is retried.
    assert_eq!(ledger.into_inner()?, [10, 20]);
    assert_eq!(summary.records_dead, 1);
    println!("the test passed");
    Ok(())
}
