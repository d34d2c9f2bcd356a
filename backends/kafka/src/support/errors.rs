//! Converts librdkafka and broker errors to [`Error`].

use procession_core::{Error, ErrorKind, Remedy};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

use super::wording;

/// Fragments of librdkafka's configuration errors, and the advice to append. The first match wins.
const ADVICE: &[(&str, &str)] = &[
    (
        wording::IDEMPOTENCE,
        "idempotence is always enabled, because retries could otherwise reorder records; \
         remove the conflicting property",
    ),
    (
        wording::NO_GSSAPI,
        "GSSAPI (Kerberos) is the default `sasl.mechanism`; set another mechanism, or enable \
         the feature `kafka-gssapi` of `procession` (`gssapi` of `procession-kafka`)",
    ),
    (
        wording::NO_SASL_PROVIDER,
        "enable the feature `kafka-ssl` of `procession` (`ssl` of `procession-kafka`)",
    ),
    (
        wording::NO_OPENSSL,
        "TLS requires the feature `kafka-ssl` of `procession` (`ssl` of `procession-kafka`)",
    ),
    (
        wording::NO_ZSTD,
        "the dynamically linked librdkafka lacks zstd; use the bundled one or another codec",
    ),
    (wording::UNKNOWN_PROPERTY, "use librdkafka's name for it, or remove it"),
    (wording::NO_SASL_CALLBACKS, "a token needs `security.protocol` SASL_SSL or SASL_PLAINTEXT"),
];

/// The error of an operation that failed with `cause`.
pub(crate) fn error(operation: impl Into<String>, cause: KafkaError) -> Error {
    let kind = cause.rdkafka_error_code().map_or(
        match cause {
            KafkaError::ClientConfig(..) | KafkaError::ClientCreation(_) | KafkaError::Nul(_) => {
                ErrorKind::Config
            }
            KafkaError::Canceled => ErrorKind::Closed,
            _ => ErrorKind::Unavailable,
        },
        kind_of,
    );
    let error = Error::new(kind, operation.into());
    let error = match &cause {
        KafkaError::ClientConfig(_, why, ..) | KafkaError::ClientCreation(why)
            if why.contains(wording::NO_CURL) =>
        {
            error.with_hint(format!("{why}; fetch the token with")).with_remedy(Remedy::OAuthToken)
        }
        // Both name the property.
        KafkaError::ClientConfig(_, why, ..) | KafkaError::ClientCreation(why) => {
            error.with_hint(match ADVICE.iter().find(|(said, _)| why.contains(said)) {
                Some((_, advice)) => format!("{why}; {advice}"),
                None => why.clone(),
            })
        }
        _ => match cause.rdkafka_error_code() {
            Some(code) => error.with_hint(explain(code)),
            None => error,
        },
    };
    match cause {
        // It would print the value as well, which may be a password.
        KafkaError::ClientConfig(..) => error,
        _ => error.caused_by(cause),
    }
}

/// The error of an operation that failed with a bare error code.
pub(crate) fn from_code(operation: impl Into<String>, code: Code) -> Error {
    Error::new(kind_of(code), operation.into()).with_hint(explain(code))
}

/// The broker's code, if it is the cause of the error.
pub(crate) fn code_of(error: &Error) -> Option<Code> {
    std::error::Error::source(error)?.downcast_ref().copied()
}

/// The error of an operation whose thread could not be spawned.
pub(crate) fn spawn_failed(operation: impl Into<String>, cause: &std::io::Error) -> Error {
    let hint = format!("cannot spawn a thread: {cause}");
    Error::new(ErrorKind::Unavailable, operation.into()).with_hint(hint)
}

/// The hint for an error of which only the code is known.
pub(crate) fn explain(code: Code) -> String {
    match code {
        Code::Authentication => {
            "TLS or SASL authentication failed; check the credentials and certificates (the \
             broker's reason is logged)"
                .to_owned()
        }
        Code::GroupAuthorizationFailed => {
            format!(
                "{code}; a consumer needs Read on the consumer group that has its subscription's name"
            )
        }
        Code::PolicyViolation => format!("{code}; the broker may be throttling this client"),
        _ => code.to_string(),
    }
}

/// Classifies the refusal of a record. Only a code that is about the record has a kind that blames it, as
/// [`Log::append`](procession_core::Log::append) requires.
pub(crate) const fn kind_of_refusal(code: Code) -> ErrorKind {
    match code {
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidMessageSize => {
            ErrorKind::TooLarge
        }
        Code::InvalidRecord | Code::InvalidTimestamp | Code::InvalidArgument => ErrorKind::Config,
        Code::InvalidMessage => ErrorKind::Corrupt,
        // These refuse every record until the broker or the client is configured otherwise.
        Code::InvalidTopic | Code::InvalidRequest | Code::InvalidRequiredAcks => ErrorKind::Denied,
        _ => match kind_of(code) {
            ErrorKind::Unsupported | ErrorKind::Denied => ErrorKind::Denied,
            kind @ (ErrorKind::NotFound | ErrorKind::Timeout | ErrorKind::Full) => kind,
            _ => ErrorKind::Unavailable,
        },
    }
}

/// Whether the broker has rejected a request because the client sends too much. Event Hubs reports that as a policy
/// violation.
pub(crate) const fn is_throttling(code: Code) -> bool {
    matches!(code, Code::PolicyViolation | Code::ThrottlingQuotaExceeded)
}

/// Classifies a broker or librdkafka code. A broker's error is permanent unless it is listed as
/// transient.
pub(crate) const fn kind_of(code: Code) -> ErrorKind {
    match code {
        Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownPartition => {
            ErrorKind::NotFound
        }
        Code::TopicAuthorizationFailed
        | Code::GroupAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::Authentication
        | Code::SaslAuthenticationFailed
        | Code::UnsupportedSASLMechanism
        | Code::IllegalSASLState
        | Code::TransactionalIdAuthorizationFailed
        | Code::DelegationTokenAuthorizationFailed
        | Code::DelegationTokenExpired
        | Code::SSL => ErrorKind::Denied,
        Code::MessageSizeTooLarge
        | Code::MessageBatchTooLarge
        | Code::InvalidMessageSize
        | Code::OffsetMetadataTooLarge
        | Code::InvalidCommitOffsetSize => ErrorKind::TooLarge,
        Code::OffsetOutOfRange => ErrorKind::Trimmed,
        Code::OperationTimedOut | Code::MessageTimedOut | Code::RequestTimedOut => {
            ErrorKind::Timeout
        }
        Code::QueueFull => ErrorKind::Full,
        Code::UnknownMemberId
        | Code::IllegalGeneration
        | Code::FencedInstanceId
        | Code::AssignmentLost
        | Code::StaleMemberEpoch
        | Code::FencedMemberEpoch => ErrorKind::Fenced,
        Code::InvalidArgument => ErrorKind::Config,
        Code::InvalidMessage | Code::BadCompression | Code::BadMessage => ErrorKind::Corrupt,
        Code::UnsupportedVersion
        | Code::UnsupportedFeature
        | Code::UnsupportedCompressionType
        | Code::UnsupportedForMessageFormat
        | Code::NotImplemented => ErrorKind::Unsupported,
        _ if is_transient(code) || is_throttling(code) => ErrorKind::Unavailable,
        _ => ErrorKind::Config,
    }
}

const fn is_transient(code: Code) -> bool {
    match code {
        // Leaders, replicas and controllers change.
        Code::LeaderNotAvailable
        | Code::NotLeaderForPartition
        | Code::BrokerNotAvailable
        | Code::ReplicaNotAvailable
        | Code::StaleControllerEpoch
        | Code::NetworkException
        | Code::NotEnoughReplicas
        | Code::NotEnoughReplicasAfterAppend
        | Code::NotController
        | Code::OperationNotAttempted
        | Code::KafkaStorageError
        | Code::ReassignmentInProgress
        | Code::FetchSessionIdNotFound
        | Code::InvalidFetchSessionEpoch
        | Code::ListenerNotFound
        | Code::FencedLeaderEpoch
        | Code::UnknownLeaderEpoch
        | Code::StaleBrokerEpoch
        | Code::OffsetNotAvailable
        | Code::PreferredLeaderNotAvailable
        | Code::EligibleLeadersNotAvailable
        | Code::LogDirNotFound
        | Code::UnknownTopicId
        | Code::InconsistentTopicId
        | Code::RebootstrapRequired => true,
        // Coordinators move, and groups rebalance.
        Code::CoordinatorLoadInProgress
        | Code::CoordinatorNotAvailable
        | Code::NotCoordinator
        | Code::RebalanceInProgress
        | Code::GroupIdNotFound
        | Code::MemberIdRequired
        | Code::UnreleasedInstanceId
        | Code::UnstableOffsetCommit
        | Code::ConcurrentTransactions => true,
        // A new producer id resolves these.
        Code::OutOfOrderSequenceNumber
        | Code::DuplicateSequenceNumber
        | Code::InvalidProducerEpoch
        | Code::InvalidProducerIdMapping
        | Code::UnknownProducerId
        | Code::ProducerFenced => true,
        // librdkafka's own states, and UNKNOWN_SERVER_ERROR.
        _ => (code as i32) < 0,
    }
}

/// Whether a request failed because its response did not arrive in time.
pub(crate) const fn is_no_response(code: Code) -> bool {
    matches!(
        code,
        Code::BrokerTransportFailure
            | Code::AllBrokersDown
            | Code::OperationTimedOut
            | Code::TimedOutQueue
            | Code::WaitingForCoordinator
            | Code::Partial
    )
}

/// Adds advice to librdkafka's reason for a failure. It blames the CA for every certificate that it cannot verify.
pub(crate) fn with_advice(mut reason: String) -> String {
    if reason.contains(wording::NOT_VERIFIED) {
        reason.push_str(
            "; if the CA is right, check that the certificate has the broker's host name as a subjectAltName, \
             because OpenSSL 4.1 ignores the common name",
        );
    }
    reason
}

/// Whether a connection failed on credentials or certificates.
pub(crate) fn is_auth_failure(code: Code, reason: &str) -> bool {
    matches!(
        code,
        Code::Authentication
            | Code::SaslAuthenticationFailed
            | Code::UnsupportedSASLMechanism
            | Code::SSL
    ) && !is_transient_auth_error(code, reason)
}

/// Whether librdkafka reports a transient failure as an authentication error: the connection ended during the
/// handshake, or a token refresh failed and will be retried. Only the text tells them apart.
pub(crate) fn is_transient_auth_error(code: Code, reason: &str) -> bool {
    let transient = [
        wording::LOCAL_HANDSHAKE_FAILURE,
        wording::DISCONNECTED,
        wording::NO_TOKEN,
        // The operating system's.
        "Connection reset",
        "Broken pipe",
        // Amazon MSK's limit on the rate of connections.
        "Too many connects",
    ];
    matches!(code, Code::Authentication | Code::SaslAuthenticationFailed | Code::SSL)
        && transient.iter().any(|part| reason.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unverified_certificate_gets_advice_on_its_names() {
        let unverified = "ssl://kafka:9093/bootstrap: SSL handshake failed: error:0A000086:SSL routines::certificate \
                          verify failed: broker certificate could not be verified, verify that ssl.ca.location is \
                          correctly configured or root CA certificates are installed (install ca-certificates package)";
        let reason = with_advice(unverified.to_owned());
        assert!(reason.starts_with(unverified) && reason.contains("subjectAltName"), "{reason}");
        assert!(is_auth_failure(Code::SSL, &reason));
        let other = "SASL authentication error: Invalid username or password";
        assert_eq!(with_advice(other.to_owned()), other);
    }

    /// A build with TLS never gets this message. `scripts/check-dependencies` finds it in librdkafka's source.
    #[test]
    fn a_missing_openssl_names_the_feature() {
        let why = "Unsupported value \"ssl\": OpenSSL not available at build time";
        let error = error("connect", KafkaError::ClientCreation(why.to_owned()));
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("`kafka-ssl`"), "{error}");
    }
}
