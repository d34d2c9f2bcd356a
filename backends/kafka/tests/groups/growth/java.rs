//! A topic that the Java producer feeds grows from 4 to 6 partitions, under backlog and with two members.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use super::{Topic, wait, waits_at_a_barrier};
use crate::support;

const KEYS: usize = 100;

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn no_key_of_the_java_producer_is_reordered() {
    let topic = Topic::new(4);
    assert_eq!(grow_under_backlog(&topic), 0);
    assert_eq!(topic.changes(), [(4, 6, true); 2]);
}

/// Returns the number of keys that were reordered. Every record must be handled once.
fn grow_under_backlog(topic: &Topic) -> usize {
    let mut java = JavaProducer::start(&topic.site.topic);
    // No key gets past its record 5, so the later ones pile up.
    topic.seen().held = Some(5);
    let members = [topic.start(topic.builder()), topic.start(topic.builder())];
    let all_own = |count| members.iter().all(|member| member.handle.partitions().len() == count);
    wait("two partitions each", || all_own(2));
    java.send_rounds(20);
    topic.grow(6);
    // The producer writes to the old partitions until it refreshes its metadata.
    wait("the producer to switch", || java.send_round() >= 4);
    java.send_rounds(10);
    wait("three partitions each", || all_own(3));
    wait("records of the new partitions to wait or to run", || {
        members.iter().all(|member| waits_at_a_barrier(&member.handle))
            || topic.seen().done.values().any(|numbers| numbers.len() > 5)
    });
    topic.seen().held = None;
    java.send_rounds(20);
    let records = KEYS * java.rounds as usize;
    wait("all records", || topic.seen().done.values().map(Vec::len).sum::<usize>() >= records);
    let [first, second] = members;
    first.leave();
    // Leaving during a rebalance can time out.
    wait("the handoff", || second.handle.partitions().len() == 6);
    second.leave();
    let mut done = std::mem::take(&mut topic.seen().done);
    let reordered = done.values().filter(|numbers| !numbers.is_sorted()).count();
    assert_eq!(done.len(), KEYS);
    for (key, numbers) in &mut done {
        numbers.sort_unstable();
        assert!(numbers.iter().copied().eq(0..java.rounds), "{key}: {numbers:?}");
    }
    reordered
}

/// Runs `Rounds.java`.
struct JavaProducer {
    child: Child,
    output: BufReader<ChildStdout>,
    rounds: u64,
}

impl JavaProducer {
    fn start(topic: &str) -> Self {
        let libs =
            support::variable("PROCESSION_KAFKA_LIBS").expect("run under `scripts/kafka run --`");
        let java = support::variable("JAVA_HOME")
            .map_or_else(|| "java".to_owned(), |home| format!("{home}/bin/java"));
        let mut child = Command::new(java)
            .args([
                "-Xmx256m",
                "-XX:TieredStopAtLevel=1",
                "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            ])
            .args(["-cp", &format!("{libs}/*")])
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/groups/growth/Rounds.java"))
            .args([&support::broker(), topic, &KEYS.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self { child, output, rounds: 0 }
    }

    /// Sends the next record of every key, and returns the highest partition that was written.
    fn send_round(&mut self) -> u32 {
        writeln!(self.child.stdin.as_mut().unwrap(), "{}", self.rounds).unwrap();
        self.rounds += 1;
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim().parse().expect("the Java producer has failed; it needs a JDK, see stderr")
    }

    fn send_rounds(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.send_round();
        }
    }
}

impl Drop for JavaProducer {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}
