//! Reports parked records that the time limit of their log will delete, or has deleted.

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::time::Duration;

use futures::future::select;

use crate::consumer::driver::wait::sleep;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::consumer::state::OldestHeld;
use crate::dead_letter::{read_next, time_limit};
use crate::log::Log;
use crate::signal::Seen;
use crate::types::{Claim, Offset, Timestamp};
use crate::{Error, ErrorKind};

/// The bounds of the pause between two checks, which otherwise is a hundredth of the time limit.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The index has only a lower bound for the offset, which may be a gap, such as a transaction marker.
const OFFSETS_READ: u64 = 16;
/// `ops/alerts.yml` has the same threshold.
const WARN_FROM_PERCENT: u8 = 50;

/// Checks after each claim, and at an interval. Returns at once unless the log deletes unfinished records by age.
pub(super) async fn retention_loop(engine: &Engine, number: usize) {
    let log = &*engine.config.dead_letter_logs[number];
    let mut check = Check {
        engine,
        number,
        log,
        times: HashMap::new(),
        reported: HashSet::new(),
        lost: HashSet::new(),
    };
    let mut seen = Seen::default();
    // A limit that was lowered since the start is no longer accepted, but still applies.
    while let Some(limit) = time_limit(log).unwrap_or_else(|_| log.cleanup_policy().retain_for) {
        check.run(limit).await;
        let pause = (limit / 100).clamp(PAUSE_MIN, PAUSE_MAX);
        select(pin!(engine.claimed.changed(&mut seen)), pin!(sleep(engine, pause))).await;
    }
}

struct Check<'a> {
    engine: &'a Engine,
    number: usize,
    log: &'a dyn Log,
    /// The log times of the records of the last check, so that each is read once.
    times: HashMap<OldestHeld, Option<Timestamp>>,
    reported: HashSet<Claim>,
    /// The records whose deletion was reported.
    lost: HashSet<OldestHeld>,
}

impl Check<'_> {
    async fn run(&mut self, limit: Duration) {
        let (engine, number) = (self.engine, self.number);
        let all = engine.locked(|state| state.dead_letters().oldest_held(number));
        self.reported.retain(|claim| all.iter().any(|oldest| oldest.claim == *claim));
        self.lost.retain(|oldest| all.contains(oldest));
        let known = std::mem::take(&mut self.times);
        for oldest in all {
            let time = match known.get(&oldest) {
                Some(time) => Ok(*time),
                None => self.log_time(oldest).await,
            };
            // The listener reports a log that cannot be read.
            let Ok(time) = time else { continue };
            let now = Timestamp::from(engine.runtime.wall());
            let age = time.map_or(limit, |time| now.since(time));
            // From the limit on, each check reads the record again, to notice its deletion.
            if age < limit || time.is_none() {
                self.times.insert(oldest, time);
            }
            let percent = (age.as_millis() * 100).checked_div(limit.as_millis());
            let percent = percent.map_or(100, |percent| percent.min(100) as u8);
            engine.locked(|state| state.dead_letters().set_retention_used(number, oldest, percent));
            if percent < WARN_FROM_PERCENT {
                self.reported.remove(&oldest.claim);
            } else if time.is_none() {
                self.report_loss(oldest);
            } else if !self.reported.contains(&oldest.claim) {
                self.report(oldest, limit.saturating_sub(age));
            }
        }
    }

    /// `None` if the record has been deleted.
    async fn log_time(&self, oldest: OldestHeld) -> Result<Option<Timestamp>, Error> {
        let end = Offset::new(oldest.offset.get().saturating_add(OFFSETS_READ));
        let mut spans = [(oldest.partition, oldest.offset..end)].into();
        let chunks = match read_next(self.log, &mut spans).await {
            Err(error) if error.kind() == ErrorKind::Trimmed => return Ok(None),
            chunks => chunks?.unwrap_or_default(),
        };
        let stored = chunks.iter().find_map(|chunk| chunk.records.first());
        let unread = || Error::new(ErrorKind::Unavailable, "read the oldest parked record");
        stored.map(|stored| Some(stored.log_time)).ok_or_else(unread)
    }

    /// The key stays held, so no newer record overtakes the deleted one. The next claim stops the consumer.
    fn report_loss(&mut self, oldest: OldestHeld) {
        // It may have been redriven or discarded during the read.
        let is_held = || {
            self.engine.locked(|state| state.dead_letters().holder(self.number, oldest)).is_some()
        };
        if !self.lost.contains(&oldest) && is_held() {
            self.lost.insert(oldest);
            let log = self.log.info().name.clone();
            self.engine.warn(&Warning::DeadLettersLost { partition: oldest.claim.partition, log });
        }
    }

    fn report(&mut self, oldest: OldestHeld, expires_in: Duration) {
        let group = self.engine.locked(|state| state.dead_letters().holder(self.number, oldest));
        // It may have been redriven during the read.
        let Some(group) = group else { return };
        self.reported.insert(oldest.claim);
        let partition = oldest.claim.partition;
        let log = self.log.info().name.clone();
        self.engine.warn(&Warning::ParkRetentionNear { partition, log, group, expires_in });
    }
}
