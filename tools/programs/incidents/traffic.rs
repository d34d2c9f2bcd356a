//! Sends the permit events in a loop, and schedules the outage.

use std::collections::HashMap;
use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use futures::future::try_join_all;
use procession::{BoxError, Producer, Record};
use procession_input::{Options, Reader};
use tokio::time::MissedTickBehavior;

use crate::causes::{Causes, HANGING_KEY, HOT_KEY};
use crate::check::SEQUENCE_HEADER;

const PERMITS: &[u8] = include_bytes!("../../../examples/data/permits.csv");
const TICKS_PER_SECOND: u64 = 10;
const EVENTS_PER_TICK: usize = 20;
const IMPORTS_PER_TICK: usize = 10;
/// The seconds of each minute at which the outage starts and ends.
const OUTAGE: (u64, u64) = (15, 25);

/// Runs until a send fails.
pub(crate) async fn send(producer: &Producer, causes: &Causes, hang: bool) -> Result<(), BoxError> {
    let events = read_events()?;
    let mut events = events.iter().cycle().map(|(case, event)| (case.as_str(), event.as_str()));
    let import =
        format!("one row of the import that runs while {} exists", causes.import.display());
    let run = SystemTime::UNIX_EPOCH.elapsed()?.as_millis();
    let mut numbers: HashMap<&str, u64> = HashMap::new();
    let mut ticks = tokio::time::interval(Duration::from_millis(1000 / TICKS_PER_SECOND));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut owns_outage = false;

    for tick in 0.. {
        ticks.tick().await;
        // An outage that the operator started lasts until the operator ends it.
        let tick_of_minute = tick % (60 * TICKS_PER_SECOND);
        if tick_of_minute == OUTAGE.0 * TICKS_PER_SECOND {
            owns_outage = File::create_new(&causes.outage).is_ok();
        } else if tick_of_minute == OUTAGE.1 * TICKS_PER_SECOND && owns_outage {
            _ = fs::remove_file(&causes.outage);
        }

        let mut batch: Vec<_> = events.by_ref().take(EVENTS_PER_TICK).collect();
        if causes.import.exists() {
            batch.extend([(HOT_KEY, import.as_str()); IMPORTS_PER_TICK]);
        }
        if hang && tick % TICKS_PER_SECOND == 0 {
            batch.push((HANGING_KEY, "Confirmation of receipt"));
        }
        if tick == 0 {
            batch.extend(causes.extra_poison.iter().map(|key| (key.as_str(), key.as_str())));
        }
        let sends = batch.into_iter().map(|(key, payload)| {
            let number = numbers.entry(key).and_modify(|number| *number += 1).or_default();
            let record = Record::new(key, payload.to_owned());
            producer.send(record.with_header(SEQUENCE_HEADER, format!("{run}:{number}")))
        });
        let sends = Vec::from_iter(sends);
        try_join_all(sends).await?;
    }
    Ok(())
}

/// Each event's case, and the event as JSON.
fn read_events() -> Result<Vec<(String, String)>, BoxError> {
    let columns = ["case", "activity", "resource", "timestamp"];
    let mut events = Vec::new();
    for row in Reader::new(PERMITS, &columns, Options::default())? {
        let row = row?;
        let [case, activity, resource, timestamp] = [0, 1, 2, 3].map(|at| row.field(at));
        let event =
            serde_json::json!({"activity": activity, "resource": resource, "at": timestamp});
        events.push((case.to_owned(), event.to_string()));
    }
    Ok(events)
}
