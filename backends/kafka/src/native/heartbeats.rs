//! Tracks the requests that keep a member in its group, which librdkafka does not report.

use std::net::{Shutdown, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Outcome};

use crate::support::lock;

const CONSUMER_GROUP_HEARTBEAT: i16 = 68;
/// The requests that renew a session.
const RENEWALS: [i16; 3] = [Api::Heartbeat as i16, Api::SyncGroup as i16, CONSUMER_GROUP_HEARTBEAT];
/// The requests of a classic rebalance. The coordinator holds them until the other members have sent theirs.
const JOINS: [i16; 2] = [Api::JoinGroup as i16, Api::SyncGroup as i16];

/// What a member knows of its session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contact {
    /// When the last accepted heartbeat was sent, on `clock::now`; zero if there was none.
    pub(crate) renewed: Duration,
    /// The member has sent a `JoinGroup`, and no `SyncGroup` was answered since. It sends no heartbeat meanwhile.
    pub(crate) is_joining: bool,
    /// When the `SyncGroup` that awaits its response was sent.
    pub(crate) syncing_since: Option<Duration>,
}

#[derive(Debug, Default)]
pub(crate) struct Heartbeats(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    contact: Contact,
    /// `contact.renewed` without the last heartbeat, whose response may still turn out to be an error.
    renewed_before: Duration,
    /// When the heartbeat that awaits its response was sent.
    sent_at: Option<Duration>,
    /// The connection on which the join waits.
    join_socket: Option<TcpStream>,
    /// A heartbeat of KIP-848 has timed out, so its response and a new assignment in it are lost. The coordinator repeats
    /// an assignment only for a full heartbeat, which librdkafka sends after a broken connection, but not after a timeout.
    needs_full_heartbeat: bool,
}

impl Heartbeats {
    pub(crate) fn contact(&self) -> Contact {
        lock(&self.0).contact
    }

    /// Breaks the connection on which a join waits, and returns whether there was one. librdkafka then reconnects.
    pub(super) fn abandon_join(&self) -> bool {
        let socket = lock(&self.0).join_socket.take();
        socket.is_some_and(|socket| socket.shutdown(Shutdown::Both).is_ok())
    }

    /// A request was written to the connection that `socket` duplicates.
    pub(super) fn sent(
        &self,
        api_key: i16,
        socket: impl FnOnce() -> Option<TcpStream>,
        now: Duration,
    ) {
        if JOINS.contains(&api_key) {
            let mut state = lock(&self.0);
            state.contact.is_joining = true;
            state.contact.syncing_since = (api_key == Api::SyncGroup as i16).then_some(now);
            state.join_socket = socket();
        } else if api_key == CONSUMER_GROUP_HEARTBEAT
            && lock(&self.0).needs_full_heartbeat
            && let Some(socket) = socket()
        {
            // If this fails or comes after the response, the next heartbeat tries again.
            let _ = socket.shutdown(Shutdown::Both);
        }
        if RENEWALS.contains(&api_key) {
            lock(&self.0).sent_at = Some(now);
        }
    }

    /// A request has ended, possibly before it was sent. librdkafka reports that twice.
    pub(super) fn ended(&self, api_key: i16, outcome: Outcome) {
        let is_answered = outcome == Outcome::RD_KAFKA_RESP_ERR_NO_ERROR;
        if api_key == CONSUMER_GROUP_HEARTBEAT {
            match outcome {
                Outcome::RD_KAFKA_RESP_ERR__TIMED_OUT => lock(&self.0).needs_full_heartbeat = true,
                Outcome::RD_KAFKA_RESP_ERR__TRANSPORT => lock(&self.0).needs_full_heartbeat = false,
                _ => {}
            }
        }
        if JOINS.contains(&api_key) {
            let mut state = lock(&self.0);
            // After a broken connection, librdkafka joins again.
            state.contact.is_joining &= !is_answered || api_key != Api::SyncGroup as i16;
            state.contact.syncing_since = None;
            state.join_socket = None;
        }
        if RENEWALS.contains(&api_key) {
            let mut state = lock(&self.0);
            let sent_at = state.sent_at.take();
            if !is_answered {
                state.renewed_before = state.contact.renewed;
            } else if let Some(sent_at) = sent_at {
                state.renewed_before = std::mem::replace(&mut state.contact.renewed, sent_at);
            }
        }
    }

    /// The last heartbeat has failed, for example because it went to a broker that is no longer the coordinator.
    pub(super) fn failed(&self) {
        let mut state = lock(&self.0);
        state.contact.renewed = state.renewed_before;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: fn(u64) -> Duration = Duration::from_secs;
    const ANSWERED: Outcome = Outcome::RD_KAFKA_RESP_ERR_NO_ERROR;
    const BROKEN: Outcome = Outcome::RD_KAFKA_RESP_ERR__TRANSPORT;
    const TIMED_OUT: Outcome = Outcome::RD_KAFKA_RESP_ERR__TIMED_OUT;

    fn exchange(heartbeats: &Heartbeats, api_key: i16, second: u64, is_answered: bool) {
        heartbeats.sent(api_key, || None, S(second));
        let outcome = if is_answered { ANSWERED } else { BROKEN };
        heartbeats.ended(api_key, outcome);
        heartbeats.ended(api_key, outcome);
    }

    #[test]
    fn after_a_timeout_of_kip_848_heartbeats_are_interrupted_until_one_has_failed() {
        let heartbeats = Heartbeats::default();
        let interrupts = |api_key, outcome| {
            let mut takes_socket = false;
            let socket = || {
                takes_socket = true;
                None
            };
            heartbeats.sent(api_key, socket, S(1));
            heartbeats.ended(api_key, outcome);
            takes_socket
        };
        let outcomes = [TIMED_OUT, ANSWERED, BROKEN, ANSWERED];
        assert_eq!(outcomes.map(|it| interrupts(Api::Heartbeat as i16, it)), [false; 4]);
        let interrupted = outcomes.map(|it| interrupts(CONSUMER_GROUP_HEARTBEAT, it));
        assert_eq!(interrupted, [false, true, true, false]);
    }

    #[test]
    fn only_an_accepted_heartbeat_renews_the_session() {
        for heartbeat in [Api::Heartbeat as i16, CONSUMER_GROUP_HEARTBEAT] {
            let heartbeats = Heartbeats::default();
            exchange(&heartbeats, heartbeat, 10, true);
            exchange(&heartbeats, Api::OffsetFetch as i16, 11, true);
            for (second, is_answered) in [(12, false), (13, true), (14, true), (15, false)] {
                exchange(&heartbeats, heartbeat, second, is_answered);
                heartbeats.failed();
                assert_eq!(heartbeats.contact().renewed, S(10));
            }
            exchange(&heartbeats, heartbeat, 22, true);
            assert_eq!(heartbeats.contact().renewed, S(22));
        }
    }

    #[test]
    fn a_member_is_joining_until_it_gets_its_assignment() {
        let heartbeats = Heartbeats::default();
        heartbeats.sent(Api::Heartbeat as i16, || None, S(1));
        heartbeats.sent(Api::JoinGroup as i16, || None, S(2));
        heartbeats.ended(Api::Heartbeat as i16, ANSWERED);
        let joining = Contact { renewed: S(1), is_joining: true, syncing_since: None };
        assert_eq!(heartbeats.contact(), joining);
        heartbeats.ended(Api::JoinGroup as i16, BROKEN);
        exchange(&heartbeats, Api::JoinGroup as i16, 3, true);
        exchange(&heartbeats, Api::SyncGroup as i16, 4, false);
        assert_eq!(heartbeats.contact(), joining);
        heartbeats.sent(Api::SyncGroup as i16, || None, S(5));
        assert_eq!(heartbeats.contact().syncing_since, Some(S(5)));
        heartbeats.ended(Api::SyncGroup as i16, ANSWERED);
        assert_eq!(heartbeats.contact(), Contact { renewed: S(5), ..Contact::default() });
    }
}
