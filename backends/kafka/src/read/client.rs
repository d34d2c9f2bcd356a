//! A consumer with manually assigned partitions, for reads and offset queries.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, Offset, Partition, Position, Timestamp};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::{Offset as KafkaOffset, TopicPartitionList};

use super::reach::Reach;
use super::shares::Shares;
use crate::cluster::sleep_before_retry;
use crate::config::{Config, KafkaOptions};
use crate::native::{Consumer, Event, Queue};
use crate::support::errors::error;

/// How long a fetch of existing records waits. It delays the client's next request if it reaches the end of the log.
pub(super) const SHORT_WAIT: Duration = Duration::from_millis(10);

pub(super) struct Client {
    // Fields drop in order, and the queue must go before the consumer.
    queue: Queue,
    consumer: Consumer,
    topic: String,
    timeout: Duration,
    shown_by: Option<Instant>,
}

impl Client {
    /// `wait` is how long the broker may hold a fetch while it has no records.
    pub(super) fn new(
        options: &KafkaOptions,
        wait: Duration,
        reach: Reach,
        shares: &Shares,
    ) -> Result<Self, Error> {
        let topic = options.topic.clone();
        let failed = |cause| error(format!("read log \"{topic}\""), cause);
        let share = shares.bytes().to_string();
        let defaults = [&[("max.partition.fetch.bytes", &*share)], reach.properties()].concat();
        let mut config = config(options, wait, &defaults);
        if reach == Reach::OneBatch {
            // Override the user's fetch sizes, which are tuned for the throughput of the group's consumer.
            for (name, value) in reach.properties() {
                config.set(name, *value);
            }
        }
        let consumer = Consumer::new(&config).map_err(failed)?;
        let queue = consumer.queue();
        // Offset queries share the connection, and wait behind a fetch.
        let timeout = options.connect_within.saturating_add(wait);
        Ok(Self { queue, consumer, topic, timeout, shown_by: options.shown_by })
    }

    /// Replaces the assignment and discards prefetched records.
    pub(super) fn assign(
        &self,
        locations: impl IntoIterator<Item = (Partition, Offset)>,
    ) -> KafkaResult<()> {
        let list = self.list(locations)?;
        if list.count() == 0 { self.consumer.unassign() } else { self.consumer.assign(&list) }
    }

    /// Adds to the assignment. The other partitions keep their prefetched records.
    pub(super) fn add(&self, locations: &[(Partition, Offset)]) -> KafkaResult<()> {
        if locations.is_empty() {
            return Ok(());
        }
        self.consumer.incremental_assign(&self.list(locations.iter().copied())?)
    }

    /// Removes from the assignment. None of their prefetched records is polled afterwards.
    pub(super) fn remove(&self, partitions: &[Partition]) -> KafkaResult<()> {
        if partitions.is_empty() {
            return Ok(());
        }
        let list = self.list(partitions.iter().map(|partition| (*partition, Offset::ZERO)))?;
        self.consumer.incremental_unassign(&list)
    }

    fn list(
        &self,
        locations: impl IntoIterator<Item = (Partition, Offset)>,
    ) -> KafkaResult<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in locations {
            let offset = KafkaOffset::Offset(i64::try_from(offset.get()).unwrap_or(i64::MAX));
            list.add_partition_offset(&self.topic, number(partition), offset)?;
        }
        Ok(list)
    }

    /// The number of events that wait to be polled.
    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Waits up to a second for an event, and leaves it queued for a moment. librdkafka then finds the queue full and
    /// backs off, instead of fetching another batch at once.
    pub(super) fn await_backoff(&self) {
        for _ in 0..1_000 {
            let has_arrived = self.queued() > 0;
            std::thread::sleep(Duration::from_millis(1));
            if has_arrived {
                return;
            }
        }
    }

    pub(super) fn poll(&self, timeout: Duration) -> Option<Event> {
        // Polling with a timeout reads the clock.
        self.queue.poll(Duration::ZERO).or_else(|| self.queue.poll(timeout))
    }

    /// Fails if authentication does. librdkafka would only keep reconnecting.
    pub(super) fn check_auth(&self) -> Result<(), Error> {
        // A request that succeeds clears the failure: the broker has refused only one login.
        if self.consumer.auth_failure().is_some() {
            let _ = self.offsets().knows_topic();
        }
        let Some(reason) = self.consumer.auth_failure() else { return Ok(()) };
        Err(Error::new(ErrorKind::Denied, format!("read log \"{}\"", self.topic)).with_hint(reason))
    }

    /// Why the last connection attempt failed.
    pub(super) fn last_failure(&self) -> Option<String> {
        self.consumer.last_failure()
    }

    /// The deadline for a request that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    pub(super) fn ends(
        &self,
        partitions: &[Partition],
        at: Position,
    ) -> Result<Vec<Offset>, Error> {
        self.offsets().ends(partitions, at)
    }

    fn offsets(&self) -> Offsets<'_> {
        Offsets {
            consumer: &self.consumer,
            topic: &self.topic,
            timeout: self.timeout,
            shown_by: self.shown_by,
        }
    }
}

/// Queries the offsets of one topic, on any client.
pub(super) struct Offsets<'a> {
    pub(super) consumer: &'a Consumer,
    pub(super) topic: &'a str,
    pub(super) timeout: Duration,
    /// Until then, a broker that lacks the topic has only not learnt of it yet.
    pub(super) shown_by: Option<Instant>,
}

impl Offsets<'_> {
    /// The offset at `at` in each partition. With `read_committed`, the end is the last stable
    /// offset.
    pub(super) fn ends(
        &self,
        partitions: &[Partition],
        at: Position,
    ) -> Result<Vec<Offset>, Error> {
        let operation = || format!("list the offsets of log \"{}\"", self.topic);
        let asked = match at {
            Position::Earliest => KafkaOffset::Beginning,
            Position::End => KafkaOffset::End,
            // Kafka uses negative timestamps for special positions.
            Position::Time(time) if time <= Timestamp::from_millis(0) => KafkaOffset::Beginning,
            Position::Time(time) => KafkaOffset::Offset(time.as_millis()),
            _ => return Err(Error::new(ErrorKind::Unsupported, operation())),
        };
        let request = || -> KafkaResult<Vec<KafkaOffset>> {
            let mut list = TopicPartitionList::new();
            for partition in partitions {
                list.add_partition_offset(self.topic, number(*partition), asked)?;
            }
            let answers = self.consumer.offsets_for_times(list, self.timeout)?;
            let answers: HashMap<_, _> =
                answers.elements().into_iter().map(|e| (e.partition(), e)).collect();
            let offset = |partition: &Partition| {
                let answer = answers.get(&number(*partition));
                answer.map_or(Ok(KafkaOffset::Invalid), |e| e.error().map(|()| e.offset()))
            };
            partitions.iter().map(offset).collect()
        };
        let deadline = Instant::now() + self.timeout;
        let answers = loop {
            match request() {
                Ok(answers) => break answers,
                Err(cause) if is_stale_metadata(&cause) => match self.knows_topic() {
                    Ok(true) if sleep_before_retry(deadline) => {}
                    // The topic exists, so this is an outage or stale metadata.
                    Ok(true) => {
                        let error = Error::new(ErrorKind::Unavailable, operation());
                        return Err(error.with_hint(
                            "some brokers have no metadata for its partitions yet; retry later",
                        ));
                    }
                    Ok(false) if self.shown_by.is_some_and(sleep_before_retry) => {}
                    Ok(false) => return Err(error(operation(), cause)),
                    Err(no_response) => return Err(error(operation(), no_response)),
                },
                Err(cause) => return Err(error(operation(), cause)),
            }
        };
        let mut ends = Vec::with_capacity(answers.len());
        for (partition, answer) in partitions.iter().zip(answers) {
            ends.push(match answer {
                KafkaOffset::Offset(offset) => Offset::new(u64::try_from(offset).unwrap_or(0)),
                // No record is that recent.
                KafkaOffset::End if matches!(at, Position::Time(_)) => {
                    self.ends(&[*partition], Position::End)?[0]
                }
                other => {
                    let hint = format!(
                        "the broker returned {other:?} instead of an offset for partition \
                         {partition}"
                    );
                    return Err(Error::new(ErrorKind::Unavailable, operation()).with_hint(hint));
                }
            });
        }
        Ok(ends)
    }

    /// Fetches metadata, which also tells this client of new partitions.
    fn knows_topic(&self) -> KafkaResult<bool> {
        let metadata = self.consumer.fetch_metadata(Some(self.topic), self.timeout)?;
        Ok(metadata.topics.iter().any(|(name, found)| *name == self.topic && found.is_ok()))
    }
}

/// The user's `fetch.wait.max.ms` and `fetch.min.bytes` are for members. Here they would delay every read.
pub(super) fn config(options: &KafkaOptions, wait: Duration, defaults: &[(&str, &str)]) -> Config {
    // librdkafka requires this margin.
    let socket_timeout = options.settings.millis("socket.timeout.ms", 60_000);
    let wait = wait.min(socket_timeout.saturating_sub(Duration::from_secs(1)));
    let wait_ms = wait.as_millis().to_string();
    let fixed = [
        ("fetch.wait.max.ms", wait_ms.as_str()),
        ("fetch.min.bytes", "1"),
        // librdkafka requires one to assign partitions. The group is never joined or committed to.
        ("group.id", "procession-reader"),
        ("enable.auto.commit", "false"),
        ("enable.auto.offset.store", "false"),
        ("auto.offset.reset", "error"),
        ("enable.partition.eof", "true"),
    ];
    options.settings.client(defaults, &fixed)
}

/// Errors for a partition that was just added or has a new leader, while its metadata propagates.
fn is_stale_metadata(cause: &KafkaError) -> bool {
    matches!(
        cause.rdkafka_error_code(),
        Some(
            Code::UnknownPartition
                | Code::UnknownTopicOrPartition
                | Code::LeaderNotAvailable
                | Code::NotLeaderForPartition
                | Code::FencedLeaderEpoch
                | Code::UnknownLeaderEpoch
        )
    )
}

/// Kafka counts partitions in 31 bits.
fn number(partition: Partition) -> i32 {
    i32::try_from(partition.get()).unwrap_or(i32::MAX)
}
