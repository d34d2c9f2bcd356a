//! Delays the first join of a member that has restarted after a crash.
//!
//! Under the classic protocols, its join would start a rebalance that waits for the crashed member's session. The
//! other members can neither commit nor start turns in most of that time.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::select;
use procession_core::{Error, Event, Inlet, Subscription};
use rdkafka::TopicPartitionList;

use super::log::KafkaLog;
use super::members::ask;
use super::offset_client::OffsetClient;
use crate::config::{KafkaOptions, Protocol, client_id};
use crate::native::{GroupMember, committed};
use crate::support::{sleep_until, spawn_blocking};

/// The time between two descriptions of the group. It is shorter than a heartbeat interval, so the member usually
/// joins the rebalance that the eviction starts.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// Returns when the group has no member with this one's name, when that member turns out to be alive, after a session,
/// or at any error.
pub(super) async fn until_evicted(log: &KafkaLog, subscription: &Subscription, inlet: &dyn Inlet) {
    let process = Subscription::new("", Vec::new()).member;
    if !names_one_host(&process) || !may_have_predecessor(log.options(), subscription) {
        return;
    }
    let session = log.options().settings.session();
    let deadline = Instant::now() + session;
    // With several, replicas share the name.
    let Ok([namesake]) = <[_; 1]>::try_from(namesakes(log, subscription).await) else { return };
    inlet.event(Event::Waits(format!(
        "the consumer group still has a member named {:?}, which has probably crashed; joining when its session \
         (`session.timeout.ms`, {session:?}) has expired, so that the other members keep running",
        subscription.member
    )));
    let evicted = async {
        loop {
            sleep_until(deadline.min(Instant::now() + POLL_EVERY)).await;
            if Instant::now() >= deadline || namesakes(log, subscription).await.len() != 1 {
                return;
            }
        }
    };
    let is_alive = async {
        if until_it_commits(log, &subscription.name, &namesake).await.is_err() {
            pending::<()>().await;
        }
    };
    select(pin!(evicted), pin!(is_alive)).await;
}

/// Whether `HOST:PID` tells replicas apart. On some platforms, such as Cloud Run, every host is `localhost`.
fn names_one_host(process: &str) -> bool {
    process.split(['.', ':']).next() != Some("localhost")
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

/// The members with this one's name. Empty after an error.
async fn namesakes(log: &KafkaLog, subscription: &Subscription) -> Vec<GroupMember> {
    let (client, group) = (Arc::clone(log.metadata_client()), Arc::clone(&subscription.name));
    let members = spawn_blocking("list the members", move || ask(&client, &group)).await;
    let own = client_id(&subscription.member);
    members.into_iter().flatten().filter(|member| member.client_id == own).collect()
}

/// Returns when the commit of one of the member's partitions has changed.
async fn until_it_commits(
    log: &KafkaLog,
    group: &Arc<str>,
    member: &GroupMember,
) -> Result<(), Error> {
    const OPERATION: &str = "look up the progress";
    let (log, group) = (log.clone(), Arc::clone(group));
    let client = spawn_blocking(OPERATION, move || OffsetClient::new(log, &group, OPERATION));
    let (mut client, mut first) = (client.await?, None);
    loop {
        let partitions = member.partitions.clone();
        let fetch = move || {
            let mut list = TopicPartitionList::new();
            for owned in &partitions {
                list.add_partition(&owned.topic, owned.partition);
            }
            let commits = committed(&client.fetch(list)?);
            Ok((client, commits))
        };
        let commits;
        (client, commits) = spawn_blocking(OPERATION, fetch).await?;
        if *first.get_or_insert_with(|| commits.clone()) != commits {
            return Ok(());
        }
        sleep_until(Instant::now() + POLL_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_is_the_name_of_any_host() {
        assert!(!names_one_host("localhost:1") && !names_one_host("localhost.localdomain:7"));
        assert!(names_one_host("web-1:1") && names_one_host("localhost-2:1"));
    }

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
