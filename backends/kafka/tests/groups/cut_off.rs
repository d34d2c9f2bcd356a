//! A member whose heartbeats or commits a broker answers with an error cancels its turns, as if they were not answered.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{ConsumerBuilder, Output, Turn, Warning};
use procession_kafka::Protocol;
use procession_memory::MemoryStore;
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

use crate::support::{Request, Site, broker, broker_has, proxy, sleep};

const CONSUMER_GROUP_HEARTBEAT: [u8; 2] = 68_i16.to_be_bytes();

/// librdkafka itself never ends a session of KIP-848.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn refused_heartbeats_of_the_consumer_protocol_do_not_renew_the_session() {
    if broker_has("KIP-848", [4, 0]) {
        refuse_heartbeats(Site::new(&broker(), "refused", 1).protocol(Protocol::Consumer));
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn refused_heartbeats_of_a_classic_protocol_do_not_renew_the_session() {
    refuse_heartbeats(Site::new(&broker(), "refused", 1).set("session.timeout.ms", 10_000));
}

/// The coordinator is isolated from the replicas of its offsets.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn accepted_heartbeats_do_not_keep_turns_running_while_no_commit_is_stored() {
    let run = |configure: &dyn Fn(ConsumerBuilder) -> ConsumerBuilder| {
        let site = Site::new(&broker(), "unwritten", 1).set("session.timeout.ms", 6000);
        let refuse = |request: &Request, response: &mut [u8]| {
            if request.is(Api::OffsetCommit) || request.is(Api::TxnOffsetCommit) {
                // Only tagged fields follow the error of the last partition.
                let at = response.len() - 5;
                write_error(&mut response[at..], Answer::RD_KAFKA_RESP_ERR_REQUEST_TIMED_OUT);
            }
        };
        assert_cancelled_once(site, configure, Duration::from_secs(6), refuse);
    };
    let output = Output::new(Site::new(&broker(), "outputs", 1).log());
    thread::scope(|scope| {
        scope.spawn(|| run(&|builder| builder));
        scope.spawn(|| run(&|builder| builder.store(MemoryStore::new())));
        scope.spawn(|| run(&|builder| builder.output(&output).exactly_once()));
    });
}

fn refuse_heartbeats(site: Site) {
    // librdkafka logs these two differently.
    let codes =
        [Answer::RD_KAFKA_RESP_ERR_NOT_COORDINATOR, Answer::RD_KAFKA_RESP_ERR_REQUEST_TIMED_OUT];
    let refusals = AtomicU32::new(0);
    let refuse = move |request: &Request, response: &mut [u8]| {
        // The response of KIP-848 has tagged fields in its header.
        let at = match request {
            _ if request.is(Api::Heartbeat) => 12,
            _ if request.0[4..6] == CONSUMER_GROUP_HEARTBEAT => 13,
            _ => return,
        };
        write_error(&mut response[at..], codes[refusals.fetch_add(1, SeqCst) as usize % 2]);
    };
    assert_cancelled_once(site, &|builder| builder, Duration::ZERO, refuse);
}

fn write_error(field: &mut [u8], error: Answer) {
    field[..2].copy_from_slice(&(error as i16).to_be_bytes());
}

/// A turn runs undisturbed for `healthy_for`. Then `refuse` changes the responses, until the turn is cancelled.
fn assert_cancelled_once(
    site: Site,
    configure: &dyn Fn(ConsumerBuilder) -> ConsumerBuilder,
    healthy_for: Duration,
    refuse: impl Fn(&Request, &mut [u8]) + Send + Sync + 'static,
) {
    site.fill(1, 1);
    let (refuses, warnings) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
    let is_refusing = Arc::clone(&refuses);
    let site = site.through(proxy(&broker(), move |request, response| {
        if is_refusing.load(SeqCst) {
            refuse(request, response);
        }
    }));
    let reported = Arc::clone(&warnings);
    let builder = configure(site.builder("m1")).on_warning(move |warning| {
        reported.fetch_add(matches!(warning, Warning::TurnsCancelled { .. }).into(), SeqCst);
    });
    let calls = AtomicU32::new(0);
    let member = site.run(builder, move |turn: Turn| {
        let is_first = calls.fetch_add(1, SeqCst) == 0;
        async move {
            assert_eq!(turn.attempt(), 1);
            if is_first {
                pending::<()>().await;
            }
        }
    });
    member.wait("the turn", |handle| handle.counts().turns_open == 1);
    block_on(sleep(healthy_for));
    assert_eq!(warnings.load(SeqCst), 0);
    refuses.store(true, SeqCst);
    member.wait("the cancellation", |handle| handle.counts().turns_open == 0);
    refuses.store(false, SeqCst);
    site.events.wait_for(1);
    let summary = member.leave();
    assert_eq!((summary.turns_cancelled, summary.turns_failed), (1, 0));
    assert_eq!(warnings.load(SeqCst), 1);
}

/// The coordinator sends an assignment once, and librdkafka does not ask for it again after a timeout.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_gives_up_a_partition_although_the_heartbeat_that_revoked_it_has_timed_out() {
    if !broker_has("KIP-848", [4, 0]) {
        return;
    }
    let site = Site::new(&broker(), "late", 2).protocol(Protocol::Consumer);
    let delays = Arc::new(AtomicBool::new(false));
    let is_delaying = Arc::clone(&delays);
    let late = site.clone().through(proxy(&broker(), move |request, response| {
        // A response without an assignment ends with a null and no tagged fields.
        let assigns = request.0[4..6] == CONSUMER_GROUP_HEARTBEAT && !response.ends_with(&[255, 0]);
        if assigns && is_delaying.swap(false, SeqCst) {
            thread::sleep(Duration::from_secs(3));
        }
    }));
    let first = late.join("m1", Duration::ZERO);
    first.wait_for_partitions(2);
    delays.store(true, SeqCst);
    let second = site.join("m2", Duration::ZERO);
    second.wait_for_partitions(1);
    assert!(!delays.load(SeqCst), "no response was delayed");
    first.leave();
    second.leave();
}
