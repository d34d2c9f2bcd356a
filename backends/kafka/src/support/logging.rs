//! Forwards librdkafka's logs and transient errors to `tracing`.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::wording::{NO_BROKERS, PROPERTY_IGNORED, THREAD_END, THREAD_START, TIME_IN_STATE};

/// How long a repeated failure is logged only at `DEBUG`.
const REPEAT_AFTER: Duration = Duration::from_secs(30);
/// The most failures that are remembered. Further ones are always logged.
const RECENT_MAX: usize = 1024;

/// Shared by all clients, because each of them reports the same outage.
static RECENT: Mutex<RecentFailures> = Mutex::new(RecentFailures(BTreeMap::new()));

/// The most verbose level that `tracing` has enabled. By default, `rdkafka` would ask the `log`
/// crate.
pub(crate) fn log_level() -> RDKafkaLogLevel {
    if tracing::enabled!(target: "procession::kafka", tracing::Level::DEBUG) {
        RDKafkaLogLevel::Debug
    } else if tracing::enabled!(target: "procession::kafka", tracing::Level::INFO) {
        RDKafkaLogLevel::Info
    } else {
        RDKafkaLogLevel::Warning
    }
}

/// Logs an error that librdkafka retries. It already logs connection failures, so those are debug.
pub(crate) fn log_transient(code: Option<Code>, reason: &str) {
    match code {
        Some(Code::BrokerTransportFailure | Code::Resolve) => {
            tracing::debug!(target: "procession::kafka", "{reason}");
        }
        _ if is_repeat(reason) => tracing::debug!(target: "procession::kafka", "{reason}"),
        Some(code) => tracing::warn!(target: "procession::kafka", "{code}: {reason}"),
        None => tracing::warn!(target: "procession::kafka", "{reason}"),
    }
}

/// Forwards one line of librdkafka's log.
pub(crate) fn log(level: RDKafkaLogLevel, facility: &str, message: &str) {
    // Every client gets all of the user's properties, and the one that validates them has no brokers.
    let expected = facility == "CONFWARN"
        && (message.contains(PROPERTY_IGNORED) || message.contains(NO_BROKERS));
    let level = match (facility, level) {
        _ if expected => RDKafkaLogLevel::Debug,
        // A failed connection is retried. Whatever it makes fail returns its own error.
        ("FAIL", RDKafkaLogLevel::Error | RDKafkaLogLevel::Warning) => match is_repeat(message) {
            true => RDKafkaLogLevel::Debug,
            false => RDKafkaLogLevel::Warning,
        },
        _ => level,
    };
    match level {
        RDKafkaLogLevel::Emerg
        | RDKafkaLogLevel::Alert
        | RDKafkaLogLevel::Critical
        | RDKafkaLogLevel::Error => {
            tracing::error!(target: "procession::kafka", "{facility}: {message}");
        }
        RDKafkaLogLevel::Warning => {
            tracing::warn!(target: "procession::kafka", "{facility}: {message}");
        }
        RDKafkaLogLevel::Notice | RDKafkaLogLevel::Info => {
            tracing::info!(target: "procession::kafka", "{facility}: {message}");
        }
        RDKafkaLogLevel::Debug => {
            tracing::debug!(target: "procession::kafka", "{facility}: {message}");
        }
    }
}

fn is_repeat(message: &str) -> bool {
    RECENT.lock().unwrap_or_else(PoisonError::into_inner).is_repeat(message, Instant::now())
}

/// When each failure was last logged. librdkafka suppresses repeats too, but forgets them each time it bootstraps.
struct RecentFailures(BTreeMap<String, Instant>);

impl RecentFailures {
    fn is_repeat(&mut self, message: &str, now: Instant) -> bool {
        // Removes the parts that vary: "[thrd:name]: failure (after 3ms in state CONNECT)".
        let thread =
            message.strip_prefix(THREAD_START).and_then(|rest| rest.split_once(THREAD_END));
        let failure = thread.map_or(message, |(_, failure)| failure);
        let failure = failure.rsplit_once(TIME_IN_STATE).map_or(failure, |(failure, _)| failure);
        self.0.retain(|_, at| now.saturating_duration_since(*at) < REPEAT_AFTER);
        let is_repeat = self.0.contains_key(failure);
        if !is_repeat && self.0.len() < RECENT_MAX {
            self.0.insert(failure.to_owned(), now);
        }
        is_repeat
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_logged_once_per_interval_and_broker() {
        let (mut recent, now) = (RecentFailures(BTreeMap::new()), Instant::now());
        assert!(
            !recent.is_repeat("[thrd:a:1/1]: a:1/1: refused (after 0ms in state CONNECT)", now)
        );
        assert!(recent.is_repeat("a:1/1: refused (after 7ms in state CONNECT)", now));
        assert!(!recent.is_repeat("b:1/2: refused (after 7ms in state CONNECT)", now));
        assert!(!recent.is_repeat("a:1/1: refused", now + REPEAT_AFTER));
    }
}
