//! Requests to the progress writer.

use std::sync::Arc;

use bytes::Bytes;
use procession_core::{Committed, Epoch, Error, Key, Offset, Progress};

use super::mailbox::Reply;
use crate::retention::policy::Decision;
use crate::retention::report::SubscriptionState;
use crate::segment::file::Segment;
use crate::segment::trims::Trims;

pub(crate) enum ProgressRequest {
    Claim(Key, Epoch, Option<Offset>, Reply<Option<(Epoch, Progress)>>),
    Commit(Vec<(Key, Epoch, Bytes)>, Reply<Vec<Committed>>),
    /// An operator's claim or commit, which is refused while its subscription has members. A member joins before it
    /// claims, so it either causes the refusal or sees the change.
    WithoutMembers(Box<Self>),
    Read(Key, Reply<Option<Progress>>),
    List(Reply<Vec<Key>>),
    Forget(Key, Reply<()>),
    /// Decide which of these segments to remove, store the decision, then call back.
    Trim(Arc<Vec<Arc<Segment>>>, OnDecision),
    /// Describe every subscription, given these segments and end offsets.
    Subscriptions(Arc<Vec<Arc<Segment>>>, Vec<u64>, Reply<Vec<SubscriptionState>>),
    /// Delete all progress of a subscription; with `force`, even if it has a live member.
    Remove {
        name: Arc<str>,
        force: bool,
        reply: Reply<()>,
    },
    Image(Reply<(Vec<u8>, Trims)>),
}

/// Called with the decision and the expired subscriptions, once they are durable.
pub(crate) type OnDecision = Box<dyn FnOnce(Result<(Decision, Vec<Arc<str>>), Error>) + Send>;

impl ProgressRequest {
    pub(crate) fn without_members(self) -> Self {
        Self::WithoutMembers(Box::new(self))
    }

    /// The keys of a claim or commit.
    pub(crate) fn keys(&self) -> Vec<&Key> {
        match self {
            Self::Claim(key, ..) => vec![key],
            Self::Commit(items, _) => items.iter().map(|(key, ..)| key).collect(),
            _ => Vec::new(),
        }
    }

    pub(crate) fn fail(self, error: &Error) {
        let error = error.clone();
        match self {
            Self::Claim(_, _, _, reply) => drop(reply.send(Err(error))),
            Self::Commit(_, reply) => drop(reply.send(Err(error))),
            Self::WithoutMembers(request) => request.fail(&error),
            Self::List(reply) => drop(reply.send(Err(error))),
            Self::Read(_, reply) => drop(reply.send(Err(error))),
            Self::Forget(_, reply) => drop(reply.send(Err(error))),
            Self::Trim(_, then) => then(Err(error)),
            Self::Subscriptions(_, _, reply) => drop(reply.send(Err(error))),
            Self::Remove { reply, .. } => drop(reply.send(Err(error))),
            Self::Image(reply) => drop(reply.send(Err(error))),
        }
    }
}
