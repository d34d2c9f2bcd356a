//! The handlers of the two subscriptions. A failure depends only on the record and its age, so members agree on it.

use std::time::Duration;

use procession::sql::{Database, TIMER_HEADER, Timers};
use procession::{BoxError, Failure, Record, Turn};
use sqlx::Transaction;

use crate::traffic::{Event, Kind, STEPS};

const FAILS_FOR_MS: i64 = 5000;
/// Well after the key's last record, which may cancel it.
const TIMER_DUE: Duration = Duration::from_secs(30);

pub(crate) fn order(turn: &Turn, member: &str) -> Result<(), Failure> {
    let event = Event::parse(turn.payload()).ok_or_else(|| Failure::corrupt("not an event"))?;
    let (kind, age_ms) = (event.kind(), event.age_ms());
    if event.step == 1 && age_ms < FAILS_FOR_MS {
        match kind {
            Kind::Retried if turn.attempt() < 3 => return Err(Failure::transient("planned")),
            // An early redrive fails again.
            Kind::Parked => return Err(Failure::permanent("planned")),
            Kind::TenantDown => return Err(Failure::unavailable("planned")),
            Kind::TenantPostponed => return Err(Failure::postpone_tenant(Duration::from_secs(2))),
            _ => {}
        }
    }
    let kind = if turn.is_redriven() { "Redriven".to_owned() } else { format!("{kind:?}") };
    println!("done key-{} {} {kind} {member} {age_ms}", event.key, event.step);
    Ok(())
}

/// Whether the record sets, cancels or is a timer.
pub(crate) fn concerns_timer(record: &Record) -> bool {
    record.payload().and_then(|it| Event::parse(it)).is_some_and(|event| match event.kind() {
        Kind::TimerFires => event.step == 0,
        Kind::TimerCancelled => event.step == 0 || event.step == STEPS - 1,
        _ => false,
    })
}

pub(crate) async fn remind<DB: Database>(
    tx: &mut Transaction<'static, DB>,
    turn: Turn,
    timers: Timers,
    member: &str,
) -> Result<(), BoxError> {
    let event = Event::parse(turn.payload()).ok_or("not an event")?;
    if turn.headers().get(TIMER_HEADER).is_some() {
        println!("done timer-{} 0 {:?} {member} {}", event.key, event.kind(), event.age_ms());
    } else if event.step == 0 {
        timers.set(tx, "unpaid", TIMER_DUE, event.record()).await?;
    } else {
        timers.cancel(tx, "unpaid", turn.group().ok_or("no key")?.clone()).await?;
    }
    Ok(())
}
