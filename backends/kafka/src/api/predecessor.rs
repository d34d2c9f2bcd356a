//! Delays the first join of a member that has restarted after a crash.
//!
//! Under the classic protocols, its join would start a rebalance that waits for the crashed member's session. The
//! other members can neither commit nor start turns in most of that time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{Event, Inlet, Subscription};

use super::log::KafkaLog;
use super::members::ask;
use crate::config::{KafkaOptions, Protocol, client_id};
use crate::support::{sleep_until, spawn_blocking};

/// The time between two descriptions of the group. It is shorter than a heartbeat interval, so the member usually
/// joins the rebalance that the eviction starts.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// Returns when the group has no member with this one's name, after a session, or at any error.
pub(super) async fn until_evicted(log: &KafkaLog, subscription: &Subscription, inlet: &dyn Inlet) {
    if !may_have_predecessor(log.options(), subscription) {
        return;
    }
    let session = log.options().settings.session();
    let deadline = Instant::now() + session;
    if !is_listed(log, subscription).await {
        return;
    }
    inlet.event(Event::Waits(format!(
        "the consumer group still has a member named {:?}, which has probably crashed; joining when its session \
         (`session.timeout.ms`, {session:?}) has expired, so that the other members keep running",
        subscription.member
    )));
    loop {
        sleep_until(deadline.min(Instant::now() + POLL_EVERY)).await;
        if Instant::now() >= deadline || !is_listed(log, subscription).await {
            return;
        }
    }
}

/// Whether a listed member with the same name would be an earlier run of this one. Replicas may share a name or a
/// `client.id` that the user has set. A static member takes its predecessor's place, and KIP-848 waits for no member.
fn may_have_predecessor(options: &KafkaOptions, subscription: &Subscription) -> bool {
    let is_set = |property| options.settings.get(property).is_some_and(|value| !value.is_empty());
    let process = Subscription::new("", Vec::new()).member;
    let number = subscription.member.strip_prefix(&*process);
    number.is_some_and(|number| number.is_empty() || number.starts_with('#'))
        && options.protocol != Protocol::Consumer
        && !is_set("group.instance.id")
        && !is_set("client.id")
}

async fn is_listed(log: &KafkaLog, subscription: &Subscription) -> bool {
    let (client, group) = (Arc::clone(log.metadata_client()), Arc::clone(&subscription.name));
    let members = spawn_blocking("list the members", move || ask(&client, &group)).await;
    let own = client_id(&subscription.member);
    members.is_ok_and(|members| members.iter().any(|member| member.client_id == own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dynamic_member_of_a_classic_group_with_the_default_name_waits() {
        let options = || KafkaOptions::new("localhost:9092".to_owned(), "orders".to_owned());
        let default = Subscription::new("billing", Vec::new());
        let named = |name: String| {
            let mut subscription = default.clone();
            subscription.member = name.into();
            may_have_predecessor(&options(), &subscription)
        };
        assert!(named(default.member.to_string()) && named(format!("{}#2", default.member)));
        assert!(!named("web".to_owned()) && !named(format!("{}0", default.member)));
        assert!(may_have_predecessor(&options().protocol(Protocol::Eager), &default));
        for other in [
            options().protocol(Protocol::Consumer),
            options().set("group.instance.id", "web-0"),
            options().set("client.id", "billing"),
        ] {
            assert!(!may_have_predecessor(&other, &default));
        }
    }
}
