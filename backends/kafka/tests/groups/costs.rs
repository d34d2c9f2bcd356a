//! What deploys and incidents cost a real broker at 30 ms of round trip. `--nocapture` prints the counts.

use std::future::ready;
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use futures::future::try_join_all;
use procession_core::{
    CircuitBreaker, ConsumerBuilder, Failure, Letters, Offset, Partition, Policy, Record, Retry,
    Turn,
};
use procession_testkit::CountAttempts;

use crate::support::{Admin, Member, Meter, Site, Step, broker, sleep};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const SCALES: [usize; 2] = [1, 10];

/// A topic and its park topic, which consumers reach through the meter. The test's own sends bypass it.
struct Rig {
    meter: Meter,
    direct: Site,
    source: Site,
    parked: Site,
}

impl Rig {
    fn new(partitions: i32, properties: &[(&str, &str)]) -> Self {
        let (meter, direct) = (Meter::start(&broker()), Site::at(broker(), "costs"));
        block_on(Admin::new(&broker()).create(&direct.topic, partitions, properties));
        let source =
            direct.clone().through(meter.brokers.clone()).set("session.timeout.ms", 45_000);
        let parked = Site::new(&broker(), "costs-parked", 1).through(meter.brokers.clone());
        Self { meter, direct, source, parked }
    }

    /// Sends records of `keys` keys in rotation, and returns the bytes of their payloads.
    fn send(&self, prefix: &str, keys: usize, records: usize, bytes: usize) -> usize {
        let producer = self.direct.log().producer();
        let record = |n| Record::new(format!("{prefix}-{}", n % keys), vec![7; bytes]);
        block_on(try_join_all((0..records).map(|n| producer.send(record(n))))).unwrap();
        records * bytes
    }

    fn builder(&self) -> ConsumerBuilder {
        self.source
            .log()
            .subscribe(&*self.source.subscription)
            .count_attempts()
            .retry(Retry::unlimited())
    }

    fn parking(&self) -> ConsumerBuilder {
        self.builder().retry(Retry::default()).on_exhausted(Policy::park(self.parked.log()))
    }

    fn letters(&self) -> Letters {
        Letters::new(self.parked.log())
    }
}

fn verdict(turn: &Turn) -> Result<(), Failure> {
    let key: &[u8] = turn.group().unwrap().as_ref();
    match key.split(|it| *it == b'-').next().unwrap() {
        b"stuck" => Err(Failure::transient("stuck").retry_after(Duration::from_secs(600))),
        b"failing" => Err(Failure::transient("failing")),
        b"down" => Err(Failure::unavailable("down")),
        b"bad" if !turn.is_redriven() => Err(Failure::permanent("bad")),
        _ => Ok(()),
    }
}

fn start(builder: ConsumerBuilder) -> Member {
    Member::start(builder.build().unwrap(), |it| block_on(it.run(|turn| ready(verdict(&turn)))))
}

fn wait_for(member: &Member, records: usize) {
    member.wait("records", |it| it.counts().records_done >= records as u64);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_idle_member_costs_the_same_at_any_number_of_partitions() {
    for partitions in [3, 30] {
        let rig = Rig::new(partitions, &[]);
        let member = start(rig.parking());
        member.wait_for_partitions(partitions as usize);
        thread::sleep(Duration::from_secs(3));
        assert!(rig.meter.take("start").connections <= 30);
        let since = Instant::now();
        thread::sleep(Duration::from_secs(3));
        let idle = rig.meter.take("idle for 3 s");
        assert!(idle.requests as u64 <= 30 * since.elapsed().as_secs());
        member.leave();
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_backlog_is_read_once_and_not_again_beside_a_stuck_key() {
    for scale in SCALES {
        let rig = Rig::new(1, &[]);
        rig.send("stuck", 1, 1, 10);
        let sent = rig.send("healthy", 100, 1_000 * scale, 10 * KIB);
        let member = start(rig.builder());
        wait_for(&member, 1_000 * scale);
        member.leave();
        assert!(rig.meter.take(&format!("a backlog of {sent}")).bytes < sent * 3 / 2);
        rig.send("new", 1, 1, 10);
        let member = start(rig.builder());
        wait_for(&member, 1);
        assert_eq!(member.leave().records_done, 1);
        assert!(rig.meter.take("a restart").bytes < 16 * MIB);
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn retries_of_evicted_records_fetch_under_three_times_their_size() {
    for scale in SCALES {
        let rig = Rig::new(1, &[]);
        rig.send("failing", 50 * scale, 50 * scale, 200 * KIB);
        let member = start(rig.builder());
        member.wait("retries", |it| it.counts().turns_failed >= 300 * scale as u64);
        let handled = member.leave().turns_failed as usize * 200 * KIB;
        assert!(rig.meter.take(&format!("retries of {handled}")).bytes < 3 * handled);
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_probes_of_an_outage_fetch_at_most_a_batch_each() {
    for scale in SCALES {
        let rig = Rig::new(1, &[]);
        let sent = rig.send("down", 50 * scale, 50 * scale, 200 * KIB);
        let member = start(rig.builder().circuit_breaker(CircuitBreaker::default()));
        member.wait("backlog", |it| it.load().held.records == 50 * scale as u64);
        assert!(rig.meter.take(&format!("an outage with {sent}")).bytes < 2 * sent);
        let before = member.handle.counts().turns_failed;
        member.wait("probes", |it| it.counts().turns_failed >= before + 20);
        assert!(rig.meter.take("20 probes").bytes < 20 * MIB);
        member.leave();
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn parking_listing_and_a_new_subscription_read_the_park_topic_a_few_times() {
    for scale in SCALES {
        let mut rig = Rig::new(6, &[]);
        // A fetch of 4 MiB ends with a part of a batch, which the next one repeats. With batches of up to 1 MB, that
        // adds up to 31 % to each pass, depending on how the letters happened to be batched.
        rig.parked = rig.parked.set("batch.size", 100_000);
        let members = [(); 3].map(|()| start(rig.parking()));
        members.iter().for_each(|it| it.wait_for_partitions(2));
        rig.meter.take("three starts");
        let sent = rig.send("bad", 30, 200 * scale, 10 * KIB);
        let parked = || members.iter().map(|it| it.handle.counts().records_parked).sum::<u64>();
        members[0].wait("parking", |_| parked() == 200 * scale as u64);
        // Summaries follow in the background.
        thread::sleep(Duration::from_secs(3));
        let parking = rig.meter.take(&format!("three members park {sent}"));
        members.iter().for_each(|it| it.handle.request_shutdown());
        for member in members {
            member.end().unwrap();
        }
        rig.meter.take("three stops");
        assert_eq!(block_on(rig.letters().list()).unwrap().len(), 30);
        assert!(rig.meter.take("a list").bytes < sent * 5 / 2);

        rig.source = Site::new(&broker(), "costs", 12).through(rig.meter.brokers.clone());
        for (what, max) in [("a new subscription", sent * 3 / 2), ("its restart", 8 * MIB)] {
            let member = start(rig.parking());
            member.wait_for_partitions(12);
            member.leave();
            assert!(rig.meter.take(what).bytes < max);
        }
        // The checks for a truncation fetch a few batches at any size.
        assert!(parking.bytes < 3 * (3 * sent + 2 * MIB));
    }
}

/// Each write of results interrupts the redrive for a few round trips.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_redrive_stores_the_results_of_many_records_together() {
    for records in SCALES.map(|it| 40 * it) {
        let rig = Rig::new(1, &[]);
        rig.send("bad", 1, records, 100);
        let member = Member::start(rig.parking().build().unwrap(), |it| {
            block_on(it.run(async |turn: Turn| {
                sleep(Duration::from_millis(10)).await;
                verdict(&turn)
            }))
        });
        member.wait("parking", |it| it.counts().records_parked == records as u64);
        block_on(rig.letters().redrive_all()).unwrap();
        wait_for(&member, 1);
        rig.meter.take("parking");
        let since = Instant::now();
        wait_for(&member, records);
        let traffic = rig.meter.take(&format!("{records} redriven in {:?}", since.elapsed()));
        // One for each commit interval.
        assert!(traffic.appends as u128 <= 3 + since.elapsed().as_millis() / 250);
        member.leave();
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn stuck_keys_stall_neither_a_compacted_topic_nor_one_far_from_its_size_limit() {
    for property in [("retention.bytes", "107374182400"), ("cleanup.policy", "compact,delete")] {
        let rig = Rig::new(1, &[property]);
        rig.send("expired", 1, 1, 10);
        block_on(Admin::new(&broker()).trim(&rig.direct.topic, Partition::new(0), Offset::new(1)));
        rig.send("stuck", 250, 250, 400 * KIB);
        rig.send("healthy", 100, 2_400, 10);
        let member = start(rig.builder());
        wait_for(&member, 2_400);
        member.leave();
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_rolling_deploy_beside_stuck_and_parked_keys_repeats_and_reorders_nothing() {
    let rig = Rig::new(6, &[]);
    let join = |number: usize| {
        let builder = rig.parking().observer(rig.source.recorder.member(format!("m{number}")));
        let (events, is_fixed) = (rig.source.events.clone(), number >= 6);
        let handler = move |turn: Turn| {
            let result = if is_fixed { Ok(()) } else { verdict(&turn) };
            ready(result.map(|()| events.tell(Step::Done((turn.partition(), turn.offset())))))
        };
        Member::start(builder.build().unwrap(), |it| block_on(it.run(handler)))
    };
    rig.send("stuck", 12, 24, 10);
    rig.send("healthy", 60, 3_000, 10 * KIB);
    let mut members: Vec<_> = (0..3).map(join).collect();
    for number in 3..9 {
        members.iter().for_each(|it| it.wait_for_partitions(1));
        rig.send("bad", 12, 24, 10);
        rig.send("healthy", 60, 300, KIB);
        members.push(join(number));
        members.remove(0).leave();
    }
    members.iter().for_each(|it| it.wait_for_partitions(1));
    block_on(rig.letters().redrive_all()).unwrap();
    rig.source.events.wait_for(3_024 + 6 * 324);
    for member in members {
        member.leave();
    }
    rig.meter.take("two rolling deploys");
    assert_eq!(rig.source.events.repeats(), 0);
    rig.source.assert_sound(Some(0));
}
