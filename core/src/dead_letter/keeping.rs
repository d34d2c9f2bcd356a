//! Decides whether a log keeps unfinished letters for as long as the user expects.

use std::time::Duration;

use super::expiry::retention_store;
use crate::Remedy;
use crate::log::{CleanupPolicy, Log};

/// The age at which a dead-letter or park log deletes unfinished letters, if it does.
///
/// # Errors
/// The reason and the remedy, if it may delete them sooner than the user has accepted.
pub(crate) fn time_limit(log: &dyn Log) -> Result<Option<Duration>, String> {
    let policy = log.cleanup_policy();
    if retention_store(log).is_some() && !policy.compacts {
        return Ok(None);
    }
    judge(policy)
}

fn judge(policy: CleanupPolicy) -> Result<Option<Duration>, String> {
    const REMOVE: &str = "remove the limit (on Kafka: retention.ms=-1 and retention.bytes=-1; elsewhere: turn off \
                          `trim_unfinished`)";
    let option = Remedy::ParkRetention;
    if policy.compacts {
        let why = "uses compaction, which keeps only the last record of each key; use a topic with \
                   cleanup.policy=delete";
        return Err(why.to_owned());
    }
    if let Some(bytes) = policy.retain_bytes {
        return Err(format!(
            "deletes records beyond {bytes} bytes, even if they were not redriven; {REMOVE}"
        ));
    }
    match (policy.retain_for, policy.park_retention) {
        (Some(limit), Some(stated)) if limit >= stated => Ok(Some(limit)),
        (Some(limit), _) => Err(format!(
            "deletes records after {limit:?}, even if they were not redriven; {REMOVE}, or accept a topic's limit \
             with {option}"
        )),
        (None, _) if !policy.is_unknown => Ok(None),
        (None, Some(stated)) => Ok((stated != Duration::MAX).then_some(stated)),
        (None, None) => Err(format!(
            "may delete records before they are redriven, because its retention cannot be read; grant \
             DescribeConfigs on the topic, or state its retention, even an unlimited one, with {option}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finite_or_unknown_retention_must_be_stated() {
        let [day, week] = [1, 7].map(|days| Some(Duration::from_secs(days * 86_400)));
        let unlimited = Some(Duration::MAX);
        for (retain_for, is_unknown, park_retention, expected) in [
            (None, false, None, Some(None)),
            (None, false, week, Some(None)),
            (week, false, None, None),
            (week, false, week, Some(week)),
            (week, false, day, Some(week)),
            (day, false, week, None),
            (week, false, unlimited, None),
            (None, true, None, None),
            (None, true, week, Some(week)),
            (None, true, unlimited, Some(None)),
        ] {
            let policy = CleanupPolicy {
                retain_for,
                is_unknown,
                park_retention,
                ..CleanupPolicy::default()
            };
            assert_eq!(judge(policy).ok(), expected, "{policy:?}");
            assert!(judge(CleanupPolicy { retain_bytes: Some(1 << 40), ..policy }).is_err());
        }
    }
}
