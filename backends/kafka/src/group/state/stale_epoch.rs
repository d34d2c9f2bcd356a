//! Holds commits back under KIP-848 until a heartbeat has brought the member's epoch up to date.

use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;

/// When a commit is refused for its member id or epoch, librdkafka restarts the timer of its next heartbeat, with a
/// growing backoff. Commits that are retried faster than that would keep it from ever sending one.
///
/// `renewed` is when the last accepted heartbeat was sent.
#[derive(Debug, Default)]
pub(crate) struct StaleEpoch {
    last: Option<Refusal>,
}

#[derive(Clone, Copy, Debug)]
struct Refusal {
    code: Code,
    renewed: Duration,
    /// No heartbeat was accepted since the refusal before it. A single refusal may have raced with one.
    is_repeated: bool,
}

impl StaleEpoch {
    pub(crate) fn commit_failed(&mut self, code: Code, renewed: Duration) {
        if matches!(code, Code::UnknownMemberId | Code::StaleMemberEpoch) {
            let is_repeated = self.last.is_some_and(|last| last.renewed == renewed);
            self.last = Some(Refusal { code, renewed, is_repeated });
        }
    }

    /// The error with which a commit must fail without being sent, if it must.
    pub(crate) fn refusal(&self, renewed: Duration) -> Option<Code> {
        self.last.filter(|last| last.is_repeated && last.renewed == renewed).map(|last| last.code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_wait_for_a_heartbeat_after_the_second_refusal() {
        let (first, second) = (Duration::from_secs(1), Duration::from_secs(2));
        let mut epoch = StaleEpoch::default();
        epoch.commit_failed(Code::NotCoordinator, first);
        epoch.commit_failed(Code::UnknownMemberId, first);
        assert_eq!(epoch.refusal(first), None);
        epoch.commit_failed(Code::UnknownMemberId, first);
        assert_eq!(epoch.refusal(first), Some(Code::UnknownMemberId));
        assert_eq!(epoch.refusal(second), None);
        epoch.commit_failed(Code::StaleMemberEpoch, second);
        assert_eq!(epoch.refusal(second), None);
    }
}
