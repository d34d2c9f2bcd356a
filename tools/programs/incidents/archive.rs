//! The handler: pretends to write each event to a database.

use std::sync::Arc;
use std::time::Duration;

use procession::{Failure, GroupKey, Turn};

use crate::causes::{Causes, HANGING_KEY, HOT_KEY};
use crate::check::OrderCheck;

pub(crate) async fn handle(
    turn: Turn,
    causes: Arc<Causes>,
    check: Arc<OrderCheck>,
) -> Result<(), Failure> {
    let case = turn.group().and_then(GroupKey::as_str).unwrap_or_default();
    if case == HANGING_KEY {
        println!("hang: {case} in partition {}", turn.partition());
        std::future::pending::<()>().await;
    }
    if causes.outage.exists() {
        let file = causes.outage.display();
        return Err(Failure::unavailable(format!("the database is down while {file} exists")));
    }
    if let Some(file) = causes.missing_applicant(case) {
        let file = file.display();
        return Err(Failure::permanent(format!("{case} has no applicant; create {file}")));
    }
    let millis = match case {
        // The import writes 100 records a second, and its table lock limits the handler to 50.
        HOT_KEY if causes.import.exists() => 20,
        HOT_KEY => 1,
        _ => fastrand::u64(2..30),
    };
    tokio::time::sleep(Duration::from_millis(millis)).await;
    check.observe(case, &turn);
    Ok(())
}
