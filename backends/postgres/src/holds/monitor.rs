//! Checks an open log's holds once a minute, and warns of them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use procession_core::LETTERS_SUBSCRIPTION;
use procession_sql::backend::sleep;

use super::{Holds, query};
use crate::log::Shared;
use crate::per_pool::PerPool;

/// Gives the consumers of a starting application time to join.
const FIRST_CHECK_AFTER: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_secs(60);
const REPEAT_AFTER: Duration = Duration::from_secs(3600);

/// A snapshot holds back all logs of a database, so only one log of a pool warns of it.
static SNAPSHOTS: PerPool<Mutex<Warned>> = PerPool::new();

/// Runs until the pool is closed.
pub(crate) async fn monitor(shared: Arc<Shared>) {
    let log = Arc::<str>::from(&*shared.layout().0.name);
    let Ok(snapshots) = SNAPSHOTS.get(&shared.db, || Ok::<_, Infallible>(Mutex::default()));
    let mut subscriptions = Warned::default();
    #[cfg(feature = "metrics")]
    let mut gauges = super::gauges::Gauges::new(&log);
    sleep(FIRST_CHECK_AFTER).await;
    while !shared.db.is_closed() {
        match query(&shared).await {
            Ok(holds) => {
                #[cfg(feature = "metrics")]
                gauges.set(&holds);
                let mut snapshots = snapshots.lock().unwrap_or_else(PoisonError::into_inner);
                warn(&log, &holds, &mut subscriptions, &mut snapshots);
            }
            // Housekeeping warns of an outage.
            Err(error) => tracing::debug!(target: "procession::postgres", "{error}"),
        }
        sleep(CHECK_EVERY).await;
    }
}

fn warn(log: &str, holds: &Holds, subscriptions: &mut Warned, snapshots: &mut Warned) {
    let now = Instant::now();
    for hold in holds.retention.iter().filter(|it| !it.has_members) {
        if !subscriptions.is_due(&hold.subscription, now) {
            continue;
        }
        if &*hold.subscription == LETTERS_SUBSCRIPTION {
            tracing::warn!(
                target: "procession::postgres",
                log,
                "unfinished letters keep {:.1} MiB that retention would remove; redrive or discard the oldest keys in \
                 `procession parked list` and `procession dead list`, and run their subscription",
                hold.bytes as f64 / f64::from(1 << 20)
            );
        } else {
            tracing::warn!(
                target: "procession::postgres",
                log,
                subscription = &*hold.subscription,
                "the subscription has no members, and keeps {:.1} MiB that retention would remove; run it, or delete it \
                 with `procession remove-subscription`",
                hold.bytes as f64 / f64::from(1 << 20)
            );
        }
    }
    if let Some(hold) = &holds.vacuum
        && snapshots.is_due(&hold.name, now)
    {
        tracing::warn!(target: "procession::postgres", "{hold}");
    }
}

/// The names that were warned of in the last hour, and when.
#[derive(Default)]
struct Warned(BTreeMap<String, Instant>);

impl Warned {
    /// If it returns `true`, the warning counts as given.
    fn is_due(&mut self, name: &str, now: Instant) -> bool {
        self.0.retain(|_, at| now.duration_since(*at) < REPEAT_AFTER);
        !self.0.contains_key(name) && self.0.insert(name.to_owned(), now).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_warned_of_once_an_hour() {
        let (mut warned, start) = (Warned::default(), Instant::now());
        assert!(warned.is_due("a", start) && warned.is_due("b", start + CHECK_EVERY));
        assert!(!warned.is_due("a", start + CHECK_EVERY * 59));
        assert!(warned.is_due("a", start + REPEAT_AFTER));
        assert!(!warned.is_due("b", start + REPEAT_AFTER));
    }
}
