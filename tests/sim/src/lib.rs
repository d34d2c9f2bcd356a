//! Deterministic simulation of procession: the real executor, consumer, producer and file log, over
//! a disk, a clock and a scheduler that a seed decides.
//!
//! One seed is one run, and the same run every time, to the byte of its history. A run has several
//! members and producers, a process that is killed, a machine that loses power, a disk that fails,
//! fills up and tears writes, clocks that jump, members that stand still for longer than their
//! session. Then the faults end, and everything must drain. The checker of
//! `procession-ordercheck` judges the history; beside it the run knows which records were
//! acknowledged, and looks for them.
//!
//! [`Simulation`] is for users: it takes *their* handler through the same. [`run()`] is for the
//! product itself; so is the program:
//!
//! ```sh
//! cargo run --release -p procession-sim -- --seeds 10000
//! cargo run --release -p procession-sim -- --seed 17 --out history.jsonl
//! ```
//!
//! | seen as | is really |
//! |---|---|
//! | [`procession_file::disk::MemoryDisk`] | pages that survive a power cut or do not |
//! | a clock, timers | numbers: nothing waits |
//! | tasks | a list, of which the seed takes the next that was woken |
//! | the threads of the log | [`procession_file::Steps`], one unit of work at a time |
//! | members | consumers of the product, with its own membership or one with sessions |

mod bug;
mod clock;
mod coordinator;
mod coverage;
mod judge;
mod ledger;
mod node;
mod plan;
mod producer;
mod run;
mod scheduler;
mod shrink;
mod simulation;
mod sink;
mod store;
mod work;
mod world;

use std::sync::Arc;

pub use bug::Bug;
pub use coverage::Coverage;
pub use judge::Failure;
pub use plan::{Fault, Plan, What};
pub use run::Outcome;
pub use shrink::shrink;
pub use simulation::{Failed, Simulation};
pub use work::Stage;

/// Runs a plan: the product under faults, with a handler that is slow, fails, panics and blocks.
///
/// ```
/// use procession_sim::{Plan, run};
///
/// let outcome = run(&Plan::of(1));
/// assert_eq!(outcome.failure, None);
/// assert_eq!(outcome.history, run(&Plan::of(1)).history, "to the byte");
/// ```
#[must_use]
pub fn run(plan: &Plan) -> Outcome {
    let work: Arc<dyn work::Work> = Arc::new(work::Mixed);
    run::run(plan, &work)
}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/testing.md")]
struct TestingGuide;
