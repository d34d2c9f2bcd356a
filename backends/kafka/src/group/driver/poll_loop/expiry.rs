//! Cancels the running turns of a member that may soon be evicted, and finds out when that is.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use procession_core::Event;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::PollLoop;
use crate::config::Protocol;
use crate::group::state::{ExpiryChange, Listing, Session};
use crate::native::{GroupMember, Property};
use crate::support::clock;
use crate::support::errors::is_no_response;

/// The group properties with the timing of KIP-848.
const SESSION_PROPERTY: &str = "consumer.session.timeout.ms";
const HEARTBEAT_PROPERTY: &str = "consumer.heartbeat.interval.ms";
/// How often they are read, because an administrator can change them without a rebalance.
const READ_SESSION_EVERY: Duration = Duration::from_secs(10);
/// The wait after a request for them has got no response.
const READ_SESSION_AGAIN_AFTER: Duration = Duration::from_secs(1);

impl PollLoop {
    /// Returns the event for the consumer if the turns must be cancelled now.
    pub(super) fn tick_expiry(&mut self) -> Option<Event> {
        let (has_partitions, now) = (!self.assignment.owned().is_empty(), clock::now());
        let contact = self.client.contact();
        let written_until = self.writes.tick(contact, self.expiry.session(), now);
        let has_claims = self.has_claims();
        self.expiry.set_written_until(if has_claims { written_until } else { Duration::MAX });
        match self.expiry.tick(contact, has_partitions, now)? {
            ExpiryChange::Answered => {
                // The answer may have been that the member is evicted.
                self.lease.suspend(now, self.tracker.last_sent());
                None
            }
            ExpiryChange::Expired => {
                let setting = match self.join_config.options.protocol {
                    Protocol::Consumer => format!("the group's `{SESSION_PROPERTY}`"),
                    Protocol::Cooperative | Protocol::Eager => "`session.timeout.ms`".to_owned(),
                };
                Some(Event::Expiring(format!(
                    "the group coordinator has not renewed this member's session of {:?}, or cannot store its \
                     commits; to let turns outlast a longer outage, raise {setting}",
                    self.expiry.session().timeout
                )))
            }
        }
    }

    /// Starts the requests that are due.
    pub(super) fn check_expiry(&mut self) {
        let now = clock::now();
        if self.expiry.take_check(now) && !self.request_listing(now) {
            self.expiry.checked(now, Listing::Inconclusive, now);
        }
        if self.read_session_at.take_if(|at| *at <= Instant::now()).is_some()
            && !self.request_session()
        {
            self.read_session_at = Some(Instant::now() + READ_SESSION_AGAIN_AFTER);
        }
    }

    pub(super) fn on_listed(
        &mut self,
        asked: Duration,
        group: Result<(Vec<GroupMember>, bool), Code>,
    ) {
        let own = self.client.member_info().member_id;
        let is_own = |member: &GroupMember| own.as_ref() == Some(&member.id);
        let listing = match group {
            Ok((members, _)) if !members.iter().any(is_own) => Listing::Evicted,
            Ok((_, is_stable)) if !is_stable => Listing::Rebalancing,
            Ok(_) | Err(_) => Listing::Inconclusive,
        };
        self.expiry.checked(asked, listing, clock::now());
        self.update_lease();
    }

    pub(super) fn on_group_config(&mut self, config: Result<HashMap<String, Property>, Code>) {
        let mut next = READ_SESSION_EVERY;
        match config.and_then(|config| session_in(&config).ok_or(Code::InvalidConfig)) {
            Ok(session) => {
                self.lease.set_session(session.timeout);
                self.expiry.set_session(session);
                self.update_lease();
            }
            Err(code) if is_no_response(code) => next = READ_SESSION_AGAIN_AFTER,
            Err(code) if !self.reported_unknown_session => {
                self.reported_unknown_session = true;
                tracing::warn!(target: "procession::kafka", subscription = self.join_config.group,
                    "cannot read the consumer group's `{SESSION_PROPERTY}`: {code}; assuming {:?}; if it is \
                     shorter, the turns of a member that is cut off can overlap those of the next owner; grant \
                     DescribeConfigs on the group",
                    self.expiry.session().timeout);
            }
            Err(_) => {}
        }
        self.read_session_at = Some(Instant::now() + next);
    }
}

fn session_in(config: &HashMap<String, Property>) -> Option<Session> {
    let millis = |name| config.get(name)?.value.parse().ok().map(Duration::from_millis);
    Some(Session {
        timeout: millis(SESSION_PROPERTY)?,
        heartbeat_interval: millis(HEARTBEAT_PROPERTY).unwrap_or_default(),
    })
}
