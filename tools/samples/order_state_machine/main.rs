//! An order state machine (placed, paid, shipped, refunded) whose events can be duplicated, late or
//! missing. The handler compares each event with the order's state in SQLite:
//!
//! ```text
//!  valid transition      new state, effect and progress are committed in one transaction
//!  duplicate or stale    only progress is committed
//!  predecessor missing   Failure::permanent: a retry cannot help, so the order is parked
//!  database busy         Failure::transient: retried in place while the order waits
//! ```
//!
//! The missing events arrive in a separate log, because in the main log they would wait behind the
//! parked ones. The parked orders are then redriven. You can kill it at any time and run it again:
//!
//! `cargo run --release --example order_state_machine -- --dir my-orders`

mod args;
mod check;
#[path = "../../programs/poison/interrupt.rs"]
mod interrupt;
mod orders;
mod shop;
mod source;
#[path = "../sqlite_store/store/mod.rs"]
#[expect(dead_code, reason = "a folder to take along; this program needs a part of it")]
mod store;

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use procession::Letters;

use args::Args;
use interrupt::Interrupt;
use shop::Shop;
use source::Source;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The number of parked orders to print.
const SHOWN: usize = 4;

fn main() -> ExitCode {
    let args = Args::parse();
    match in_place(&args) {
        Ok(code) => code,
        Err(error) => {
            eprint!("order_state_machine: {error}");
            let mut cause = error.source();
            while let Some(error) = cause {
                eprint!(": {error}");
                cause = error.source();
            }
            eprintln!();
            ExitCode::from(2)
        }
    }
}

fn in_place(args: &Args) -> Result<ExitCode, BoxError> {
    let temporary;
    let dir = match &args.dir {
        Some(dir) => dir,
        None => {
            temporary = tempfile::Builder::new().prefix("orders-").tempdir()?;
            temporary.path()
        }
    };
    std::fs::create_dir_all(dir)?;
    futures::executor::block_on(run(args, dir))
}

/// Three phases. Each resumes from the progress of an earlier process.
async fn run(args: &Args, dir: &Path) -> Result<ExitCode, BoxError> {
    let interrupt = Interrupt::on_ctrl_c()?;
    let source = Source::new(args.orders, args.seed);
    let shop = Shop::open(args, dir, interrupt.clone()).await?;
    let letters = Letters::new(shop.parked.clone());

    println!("{}", shop::HEADINGS);
    source::append(&shop.events, &source.events).await?;
    shop.handle("received events").await?;
    let parked = letters.list().await?;
    if !interrupt.is_set() {
        source::append(&shop.missing, &source.missing).await?;
        shop.handle("missing events").await?;
    }
    if !interrupt.is_set() {
        letters.redrive_all().await?;
        shop.handle("redriven events").await?;
    }
    if interrupt.is_set() {
        eprintln!("interrupted: drained and committed; run it again to resume");
        return Ok(ExitCode::from(130));
    }

    if !parked.is_empty() {
        println!("\n{} orders were parked, such as", parked.len());
    }
    let step = parked.len().div_ceil(SHOWN).max(1);
    parked.iter().skip(step / 2).step_by(step).for_each(|order| println!("  {order}"));
    let still_parked = letters.list().await?.len();
    let verdict = shop.check(source).await?;
    println!("\n{verdict} still_parked={still_parked}");
    let holds = verdict.holds() && still_parked == 0;
    Ok(if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
