//! Three real brokers change leaders, hang and are killed, while producers send good and bad records.

use std::collections::{HashMap, VecDeque};
use std::io::{BufRead, BufReader, Write};
use std::num::NonZeroU32;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::{Appending, Batch, ErrorKind, Log, Offset, Outcome, Partition, Record};
use procession_kafka::KafkaLog;

use super::{read_partition, with_bad_time};
use crate::support::{Brokers, PATIENCE, variable};

const TOPIC: &str = "prefix";
const PARTITIONS: u32 = 3;
const KEYS: usize = 6;
const ELECTIONS: usize = 100;

/// One producer. Its records are numbered, and none is sent twice.
struct Sender {
    name: &'static str,
    log: KafkaLog,
    has_bad_records: bool,
    timeouts: AtomicUsize,
}

struct Sent {
    /// The number of its append.
    page: usize,
    outcome: Outcome,
}

#[test]
#[ignore = "takes minutes; see the step prefix of scripts/soak"]
fn in_100_leader_changes_every_gap_repeat_and_inversion_is_reported() {
    let brokers = Brokers::start(3);
    let options = KafkaLog::connect(&brokers.servers, TOPIC);
    let create = options.clone().create(NonZeroU32::new(PARTITIONS).unwrap(), 3);
    let create = create.topic_config("min.insync.replicas", "2");
    create.topic_config("message.timestamp.after.max.ms", "3600000").connect_blocking().unwrap();
    let hasty = options.clone().set("delivery.timeout.ms", "3000").set("batch.num.messages", "30");
    let senders = [("clean", &options), ("mixed", &options), ("hasty", &hasty)];
    let senders = senders.map(|(name, options)| Sender {
        name,
        log: options.clone().connect_blocking().unwrap(),
        has_bad_records: name != "clean",
        timeouts: AtomicUsize::new(0),
    });

    let is_over = AtomicBool::new(false);
    let sent = thread::scope(|scope| {
        let sending = senders.each_ref().map(|sender| scope.spawn(|| sender.run(&is_over)));
        let disturbed = scope.spawn(|| disturb(&brokers, &senders[2].timeouts)).join();
        is_over.store(true, Ordering::SeqCst);
        disturbed.unwrap();
        sending.map(|thread| thread.join().unwrap())
    });

    let mut places = HashMap::<_, Vec<_>>::new();
    for partition in (0..PARTITIONS).map(Partition::new) {
        for (offset, payload) in read_partition(&senders[0].log, partition) {
            places.entry(payload).or_default().push(offset);
        }
    }
    let faults = senders.iter().zip(&sent).flat_map(|(sender, sent)| sender.check(sent, &places));
    let faults: Vec<_> = faults.collect();
    assert!(faults.is_empty(), "{} faults: {:#?}", faults.len(), &faults[..faults.len().min(10)]);
}

/// Moves the leaders of all partitions `ELECTIONS` times. In between, each broker hangs once and is killed once.
fn disturb(brokers: &Brokers, timeouts: &AtomicUsize) {
    let java =
        variable("JAVA_HOME").map_or_else(|| "java".to_owned(), |home| format!("{home}/bin/java"));
    let mut java = Command::new(java)
        .args(["-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp"])
        .arg(format!("{}/*", brokers.libs()))
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/client/prefix/Leaders.java"))
        .args([&brokers.servers, TOPIC])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut orders = java.stdin.take().unwrap();
    let mut answers = BufReader::new(java.stdout.take().unwrap()).lines();
    for election in 0..ELECTIONS {
        writeln!(orders).unwrap();
        assert_eq!(answers.next().unwrap().unwrap(), "moved");
        let node = (election / 30 + 1).to_string();
        if election % 30 == 15 {
            let (before, deadline) = (timeouts.load(Ordering::SeqCst), Instant::now() + PATIENCE);
            brokers.operate(&["pause", "--node", &node]);
            while timeouts.load(Ordering::SeqCst) == before {
                assert!(Instant::now() < deadline, "no send has timed out");
                thread::sleep(Duration::from_millis(20));
            }
            brokers.operate(&["resume", "--node", &node]);
        } else if election % 30 == 29 {
            brokers.operate(&["crash", "--node", &node]);
            brokers.operate(&["restart", "--node", &node]);
        }
        // The load that the producers send between two elections.
        thread::sleep(Duration::from_millis(300));
    }
    drop(orders);
    assert!(java.wait().unwrap().success());
}

impl Sender {
    /// Appends a page every few milliseconds, without waiting for the earlier ones.
    fn run(&self, is_over: &AtomicBool) -> Vec<Sent> {
        let mut sent = Vec::new();
        let mut open = VecDeque::<(usize, Appending)>::new();
        let mut numbers = 0..;
        let mut note = |page, outcome: Outcome| {
            if matches!(&outcome, Outcome::Refused(_, error) if error.kind() == ErrorKind::Timeout)
            {
                self.timeouts.fetch_add(1, Ordering::SeqCst);
            }
            sent.push(Sent { page, outcome });
        };
        for page in (0..).take_while(|_| !is_over.load(Ordering::SeqCst)) {
            let size = [1, 2, 1, 20, 3][page % 5];
            let records = numbers.by_ref().take(size).map(|number| self.record(number));
            open.push_back((page, self.log.append(Batch::many(records))));
            while let Some((page, append)) = open.front_mut()
                && let Some(outcomes) = append.now_or_never()
            {
                outcomes.into_iter().for_each(|outcome| note(*page, outcome));
                open.pop_front();
            }
            thread::sleep(Duration::from_millis(4));
        }
        for (page, append) in open {
            block_on(append).into_iter().for_each(|outcome| note(page, outcome));
        }
        sent
    }

    fn record(&self, number: usize) -> (Partition, Record) {
        let key = number % KEYS;
        let record = Record::new(format!("{} {key}", self.name), format!("{} {number}", self.name));
        let record = if self.is_bad(number) { with_bad_time(record) } else { record };
        (Partition::new(key as u32 % PARTITIONS), record)
    }

    /// All have the same key.
    const fn is_bad(&self, number: usize) -> bool {
        self.has_bad_records && number.is_multiple_of(50 * KEYS)
    }

    /// Compares the outcomes with the offsets at which the topic has each payload.
    fn check(&self, sent: &[Sent], places: &HashMap<String, Vec<Offset>>) -> Vec<String> {
        let mut faults = Vec::new();
        let mut last_stored = [None; KEYS];
        let mut page_with_gap = [None; KEYS];
        let (mut stored, mut refused, mut unknown) = (0, 0, 0);
        for (number, Sent { page, outcome }) in sent.iter().enumerate() {
            let (key, payload) = (number % KEYS, format!("{} {number}", self.name));
            let found = places.get(&payload).map_or(&[][..], Vec::as_slice);
            let mut expect = |holds: bool, fault: &str| {
                faults
                    .extend((!holds).then(|| format!("{payload} {fault}: {found:?}, {outcome:?}")));
            };
            match outcome {
                Outcome::Stored(receipt) => {
                    stored += 1;
                    expect(found == [receipt.offset], "is lost or repeated");
                    expect(last_stored[key] < Some(receipt.offset), "is out of order");
                    last_stored[key] = Some(receipt.offset);
                }
                Outcome::Refused(..) => {
                    refused += 1;
                    expect(found.is_empty(), "is stored although it was refused");
                }
                _ => unknown += 1,
            }
            expect(self.has_bad_records || matches!(outcome, Outcome::Stored(_)), "has failed");
            expect(found.is_empty() || page_with_gap[key] != Some(page), "follows a gap");
            if found.is_empty() {
                page_with_gap[key] = Some(page);
            }
        }
        println!("{}: stored={stored} refused={refused} unknown={unknown}", self.name);
        faults
            .extend((stored < sent.len() / 10).then(|| format!("{} has stored little", self.name)));
        faults
    }
}
