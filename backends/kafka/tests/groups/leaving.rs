//! A member that is stopped during a rebalance leaves its group, or says that it could not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::ErrorKind;
use procession_kafka::Protocol;
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

use crate::support::{Member, Site, broker, collect_logs, proxy, sleep, take_logs};
use crate::{Gate, QUICK};

/// A member that joins again, while a proxy holds back the response to one step of that.
struct Rejoining {
    member: Member,
    /// The owner of the only partition, unless that is `member`.
    owner: Option<Member>,
    gate: Gate,
    has_left: Arc<AtomicBool>,
    /// All later responses are held back too.
    holds_all: Arc<AtomicBool>,
}

impl Rejoining {
    fn until(step: Api, protocol: Protocol, is_standby: bool) -> Self {
        let site = Site::new(&broker(), "leaving", 1).protocol(protocol);
        let site = site.set("session.timeout.ms", 40_000);
        let owner = is_standby.then(|| site.join("m1", QUICK));
        owner.iter().for_each(|owner| owner.wait_for_partitions(1));
        let (gate, [is_held, has_left]) = (Gate::default(), [(); 2].map(|()| Arc::default()));
        let (inside, holds, leaves): (_, Arc<AtomicBool>, Arc<AtomicBool>) =
            (gate.clone(), Arc::clone(&is_held), Arc::clone(&has_left));
        let (heartbeats, holds_all) = (AtomicU32::new(0), Arc::new(AtomicBool::new(false)));
        let is_all_held = Arc::clone(&holds_all);
        let brokers = proxy(&broker(), move |request, response| {
            if request.is(Api::Heartbeat) && heartbeats.fetch_add(1, SeqCst) == 3 {
                let code = Answer::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS as i16;
                response[12..14].copy_from_slice(&code.to_be_bytes());
            } else if request.is(step) && heartbeats.load(SeqCst) > 3 {
                holds.store(true, SeqCst);
                inside.pass();
            } else if is_all_held.load(SeqCst) {
                inside.pass();
            }
            leaves.fetch_or(request.is(Api::LeaveGroup), SeqCst);
        });
        let site = site.through(brokers);
        let member = site.run(site.builder("m2").drain_within(QUICK), |_| async {});
        member.wait("second join", |_| is_held.load(SeqCst));
        Self { member, owner, gate, has_left, holds_all }
    }
}

/// Runs the cases at once. `run` gets the arguments of [`Rejoining::until`].
fn in_each_rebalance(run: fn(Api, Protocol, bool)) {
    thread::scope(|scope| {
        for step in [Api::JoinGroup, Api::SyncGroup] {
            scope.spawn(move || run(step, Protocol::Cooperative, true));
            scope.spawn(move || run(step, Protocol::Cooperative, false));
            scope.spawn(move || run(step, Protocol::Eager, true));
        }
    });
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_that_is_stopped_at_any_step_of_a_rebalance_leaves() {
    in_each_rebalance(|step, protocol, is_standby| {
        let Rejoining { member, owner, gate, has_left, .. } =
            Rejoining::until(step, protocol, is_standby);
        member.handle.request_shutdown();
        // The test is weaker, but still passes, if the member has not begun to leave by then.
        block_on(sleep(Duration::from_millis(500)));
        gate.open();
        member.end().unwrap();
        assert!(has_left.load(SeqCst), "{step:?}, {protocol:?}, standby: {is_standby}");
        if let Some(owner) = owner {
            owner.leave();
        }
    });
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_whose_rebalance_does_not_end_leaves_over_a_new_connection() {
    in_each_rebalance(|step, protocol, is_standby| {
        let Rejoining { member, owner, gate, has_left, .. } =
            Rejoining::until(step, protocol, is_standby);
        member.leave();
        assert!(has_left.load(SeqCst), "{step:?}, {protocol:?}, standby: {is_standby}");
        gate.open();
        if let Some(owner) = owner {
            owner.leave();
        }
    });
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_whose_coordinator_does_not_answer_says_that_it_could_not_leave() {
    let Rejoining { member, owner, gate, holds_all, .. } =
        Rejoining::until(Api::JoinGroup, Protocol::Cooperative, true);
    collect_logs();
    holds_all.store(true, SeqCst);
    member.handle.request_shutdown();
    let subscription = member.handle.subscription().to_owned();
    // It is a warning if librdkafka gives the request up before the consumer's deadline.
    let message = match member.end() {
        Ok(_) => take_logs(&subscription).concat(),
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
            error.to_string()
        }
    };
    assert!(message.contains("will remove this member after `session.timeout.ms`"), "{message}");
    gate.open();
    if let Some(owner) = owner {
        owner.leave();
    }
}
