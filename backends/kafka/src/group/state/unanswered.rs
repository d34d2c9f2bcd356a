//! Recognises a static member that was fenced by its own commit.
//!
//! librdkafka keeps a commit while the coordinator is unreachable, and sends it later even if the
//! session has expired. The member id of that commit is empty or out of date. For a member with a
//! `group.instance.id`, the broker responds as if another member had the same instance id, which is
//! fatal for the client.

use std::collections::HashMap;

use rdkafka::error::RDKafkaErrorCode as Code;

use crate::native::MemberInfo;

/// The commits that the current client may still send, with the member id under which each was made.
#[derive(Debug, Default)]
pub(crate) struct UnansweredCommits(HashMap<usize, Option<String>>);

impl UnansweredCommits {
    pub(crate) fn sent(&mut self, id: usize, member: MemberInfo) {
        self.0.insert(id, member.member_id);
    }

    /// A fenced commit stays, because the fatal error may be reported after its response.
    pub(crate) fn answered(&mut self, id: usize, result: Result<(), Code>) {
        if result != Err(Code::FencedInstanceId) {
            self.0.remove(&id);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a commit was made in an earlier session.
    pub(crate) fn has_stale(&self, member: &MemberInfo) -> bool {
        self.0.values().any(|member_id| *member_id != member.member_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: Option<&str>) -> MemberInfo {
        MemberInfo { member_id: id.map(str::to_owned), ..MemberInfo::default() }
    }

    #[test]
    fn a_commit_is_stale_from_the_end_of_its_session_until_it_is_answered() {
        let mut commits = UnansweredCommits::default();
        commits.sent(1, member(Some("first")));
        assert!(!commits.has_stale(&member(Some("first"))));
        assert!(commits.has_stale(&member(None)));
        assert!(commits.has_stale(&member(Some("second"))));
        commits.answered(1, Err(Code::OperationTimedOut));
        assert!(!commits.has_stale(&member(Some("second"))));
    }

    #[test]
    fn a_fenced_commit_is_remembered_after_its_response() {
        let mut commits = UnansweredCommits::default();
        commits.sent(1, member(Some("first")));
        commits.answered(1, Err(Code::FencedInstanceId));
        assert!(commits.has_stale(&member(None)));
        assert!(!commits.has_stale(&member(Some("first"))));
    }
}
