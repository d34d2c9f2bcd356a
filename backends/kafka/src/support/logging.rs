//! Forwards librdkafka's logs and transient errors to `tracing`.

use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::RDKafkaErrorCode as Code;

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
        Some(code) => tracing::warn!(target: "procession::kafka", "{code}: {reason}"),
        None => tracing::warn!(target: "procession::kafka", "{reason}"),
    }
}

/// Forwards one line of librdkafka's log.
pub(crate) fn log(level: RDKafkaLogLevel, facility: &str, message: &str) {
    // Every client gets all of the user's properties, and the one that validates them has no brokers.
    let expected = facility == "CONFWARN"
        && (message.contains("will be ignored by this") || message.contains("`bootstrap.servers`"));
    match if expected { RDKafkaLogLevel::Debug } else { level } {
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
