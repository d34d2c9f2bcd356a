//! Keeps new messages from overtaking those that an earlier run left undecided.
//!
//! The transaction of such a message precedes every transaction of this run. So the first `prepare` of its key asks
//! the check-back about it at once, and returns after the answer.

use std::collections::HashMap;

use futures::FutureExt;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::channel::oneshot;
use futures::future::Shared;
use procession_core::GroupKey;

use super::message::{HalfId, HalfMessage};
use super::report;
use super::table::Table;

/// The messages of one key, oldest first, and a sender that is dropped once they have been checked.
pub(super) type Request = (Vec<HalfMessage>, oneshot::Sender<()>);
pub(super) type Checked = Shared<oneshot::Receiver<()>>;

#[derive(Debug)]
pub(super) struct Recovered {
    keys: HashMap<GroupKey, State>,
    /// To the newest check-back. Each key is sent at most once.
    requests: Option<UnboundedSender<Request>>,
}

#[derive(Debug)]
enum State {
    Unasked(Vec<HalfId>),
    Asked(Checked),
}

impl Recovered {
    pub(super) fn new(table: &Table) -> Self {
        let mut keys = HashMap::<GroupKey, Vec<HalfId>>::new();
        for message in table.list(0) {
            if let Some(key) = message.record.key() {
                // The key is copied, because it shares the buffer of a whole read.
                keys.entry(key.as_ref().to_vec().into()).or_default().push(message.id);
            }
        }
        let keys = keys.into_iter().map(|(key, ids)| (key, State::Unasked(ids))).collect();
        Self { keys, requests: None }
    }

    pub(super) fn subscribe(&mut self) -> UnboundedReceiver<Request> {
        let (sender, receiver) = unbounded();
        self.requests = Some(sender);
        receiver
    }

    /// Returns what a `prepare` of `key` must wait for.
    pub(super) fn ask(&mut self, spool: &str, key: &GroupKey, table: &Table) -> Option<Checked> {
        let state = self.keys.get_mut(key)?;
        let messages: Vec<_> = match state {
            State::Asked(checked) => return Some(checked.clone()),
            State::Unasked(ids) => ids.iter().filter_map(|id| table.undecided(*id)).collect(),
        };
        let Some(oldest) = messages.first().map(|message| message.id) else {
            self.keys.remove(key);
            return None;
        };
        let (done, checked) = oneshot::channel();
        if self.requests.as_ref().is_none_or(|it| it.unbounded_send((messages, done)).is_err()) {
            report::overtaken(spool, oldest, "no check-back is running");
        }
        let checked = checked.shared();
        *state = State::Asked(checked.clone());
        Some(checked)
    }
}
