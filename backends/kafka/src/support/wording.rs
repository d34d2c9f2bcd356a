//! The parts of librdkafka's messages that this crate looks for, where no code tells the cases apart.
//!
//! librdkafka may reword them in any release. The test below then fails.

// Configuration errors.
pub(crate) const IDEMPOTENCE: &str = "enable.idempotence";
pub(crate) const UNKNOWN_PROPERTY: &str = "No such configuration property";
pub(crate) const NO_SASL_PROVIDER: &str = "No provider for SASL mechanism";
/// The end of [`NO_SASL_PROVIDER`], and the mechanism that follows it.
pub(crate) const NO_GSSAPI: &str = "SASL mechanism GSSAPI";
pub(crate) const NO_OPENSSL: &str = "OpenSSL not available";
/// Not tested: the bundled librdkafka always has zstd.
pub(crate) const NO_ZSTD: &str = "libzstd not available";
pub(crate) const NO_CURL: &str = "OIDC depends on libcurl";
pub(crate) const NO_SASL_CALLBACKS: &str = "No SASL mechanism using callbacks";

// Configuration warnings.
pub(crate) const PROPERTY_IGNORED: &str = "will be ignored by this";
pub(crate) const NO_BROKERS: &str = "`bootstrap.servers`";

// Connection failures.
pub(crate) const LOCAL_HANDSHAKE_FAILURE: &str = "handshake failed: Local: ";
pub(crate) const DISCONNECTED: &str = "Disconnected";
pub(crate) const NO_TOKEN: &str = "Failed to acquire SASL OAUTHBEARER token";
pub(crate) const NOT_VERIFIED: &str = "broker certificate could not be verified";

// The varying parts of "[thrd:name]: failure (after 3ms in state CONNECT)".
pub(crate) const THREAD_START: &str = "[thrd:";
pub(crate) const THREAD_END: &str = "]: ";
pub(crate) const TIME_IN_STATE: &str = " (after ";

/// The middle of the debug line about a recreated topic.
pub(crate) const CHANGED_ID: &str = " changed id from ";
/// Part of the debug line about a heartbeat that a broker has refused or not answered, under any protocol.
pub(crate) const HEARTBEAT_FAILED: &str = "Heartbeat failed due to";
/// Follows the name of a request in the debug line about an error that has no line of its own.
pub(crate) const REQUEST_FAILED: &str = "Request failed: ";
/// The end of the debug line about a coordinator that lacks KIP-848. The tests in `groups` check it.
pub(crate) const NO_CONSUMER_PROTOCOL: &str =
    "ConsumerGroupHeartbeatRequest not supported by broker";

/// Part of the reason for a valid record in a refused batch.
pub(crate) const PART_OF_A_BATCH: &str = "because it was part of a batch";

/// The start of the name of a producer's connection to its transaction coordinator. The tests in `groups` check it.
pub(crate) const TRANSACTION_COORDINATOR: &str = "TxnCoordinator";

// A broker's fields in the statistics, in their order there.
pub(crate) const SOURCE_FIELD: &str = "\"source\":";
pub(crate) const STATE_FIELD: &str = "\"state\":";
pub(crate) const STATE_AGE_FIELD: &str = "\"stateage\":";

#[cfg(test)]
#[cfg(all(unix, not(feature = "dynamic-linking")))]
mod tests {
    use std::process::Command;

    use super::*;

    /// Searches this program, which contains librdkafka. A text must be joined at run time, or it finds itself.
    fn is_linked(text: &str) -> bool {
        let mut grep = Command::new("grep");
        grep.env("LC_ALL", "C").args(["-qaFe", text]).arg(std::env::current_exe().unwrap());
        grep.status().unwrap().success()
    }

    #[test]
    fn librdkafka_has_the_messages_that_are_matched() {
        let (handshake, local) = LOCAL_HANDSHAKE_FAILURE.split_once(": ").unwrap();
        let mut formats = vec![
            ["`acks` must be set to `all` when `", IDEMPOTENCE, "` is true"],
            ["", UNKNOWN_PROPERTY, ": \"%s\""],
            ["", NO_SASL_PROVIDER, " %s: recompile"],
            ["No provider for ", NO_GSSAPI.strip_suffix("GSSAPI").unwrap(), "%s"],
            ["OAuth/", NO_CURL, " and OpenSSL"],
            ["", NO_SASL_CALLBACKS, " is configured"],
            ["property and ", PROPERTY_IGNORED, " %s instance"],
            ["No ", NO_BROKERS, " configured"],
            ["SASL %s mechanism ", handshake, ": %s"],
            ["", local, "Broker transport failure"],
            ["", DISCONNECTED, ": connection closed by peer"],
            [THREAD_START, "%s", THREAD_END],
            ["", TIME_IN_STATE.strip_prefix(" (").unwrap(), "%dms in state %s"],
            ["Topic %s", CHANGED_ID, "%s to %s"],
            ["", HEARTBEAT_FAILED, " coordinator (%s) no longer available"],
            ["ConsumerGroup", HEARTBEAT_FAILED, " coordinator (%s) no longer available"],
            ["%s", REQUEST_FAILED, "%s: actions %s"],
            ["Failed to append record ", PART_OF_A_BATCH, " which had"],
            [SOURCE_FIELD, "\"%s\", ", STATE_FIELD],
            [STATE_FIELD, "\"%s\", ", STATE_AGE_FIELD],
        ];
        match cfg!(feature = "ssl") {
            true => formats.extend([["", NO_TOKEN, ": %s"], [": ", NOT_VERIFIED, ", verify that"]]),
            false => formats.push(["", NO_OPENSSL, " at build time"]),
        }
        let missing: Vec<_> =
            formats.iter().map(|parts| parts.concat()).filter(|it| !is_linked(it)).collect();
        assert!(missing.is_empty(), "librdkafka has reworded these: {missing:#?}");
        assert!(!is_linked(&["Topic %s", CHANGED_ID, "nothing"].concat()));
    }
}
