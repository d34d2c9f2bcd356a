//! What the brokers say of a topic, and making one.

use std::collections::HashMap;
use std::future::Future;
use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use procession_core::{CleanupPolicy, Error, ErrorKind};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode as Code;

use crate::KafkaOptions;
use crate::context::Quiet;
use crate::errors::{error, kind_of};
use crate::inquiry::{Inquiry, may_ask_again};
use crate::native::{TopicId, controller, topic_ids};

/// The properties of a topic, by Kafka's names.
#[derive(Debug)]
pub(crate) struct TopicConfig(HashMap<String, String>);

impl TopicConfig {
    /// The largest batch that the topic accepts, after compression.
    pub(crate) fn batch_bytes_max(&self) -> Option<usize> {
        self.0.get("max.message.bytes")?.parse().ok()
    }

    pub(crate) fn cleanup_policy(&self) -> CleanupPolicy {
        let policies = self.0.get("cleanup.policy").map_or("delete", String::as_str);
        // Both -1 and `Long.MAX_VALUE` are used for "unlimited".
        let limit = |name: &str| {
            let value = self.0.get(name)?.parse::<i64>().ok()?;
            u64::try_from(value).ok().filter(|_| value < i64::MAX)
        };
        let mut policy = CleanupPolicy::default();
        policy.compacts = policies.contains("compact");
        if policies.contains("delete") {
            policy.retain_for = limit("retention.ms").map(Duration::from_millis);
            policy.retain_bytes = limit("retention.bytes");
        }
        policy
    }
}

/// Reads the topic's properties; `None` if the brokers do not provide them.
pub(crate) fn describe(
    inquiry: &Inquiry,
    options: &KafkaOptions,
    deadline: Instant,
) -> Option<TopicConfig> {
    let left = || deadline.saturating_duration_since(Instant::now());
    // A cluster that names no broker for it would let us wait in vain.
    let brokers = inquiry.metadata(&options.topic, deadline).ok()?;
    let controller = controller(inquiry.client().client());
    brokers.brokers().iter().find(|broker| broker.id() == controller)?;
    let config = options.settings.client(&[], &[]);
    let admin: AdminClient<Quiet> = config.create_with_context(Quiet).ok()?;
    let how = AdminOptions::new().request_timeout(Some(left()));
    let topic = ResourceSpecifier::Topic(&options.topic);
    let answers = wait(admin.describe_configs([&topic], &how)).ok()?;
    let described = answers.into_iter().next()?.ok()?;
    let entries = described.entries.into_iter();
    Some(TopicConfig(entries.filter_map(|entry| Some((entry.name, entry.value?))).collect()))
}

/// How many partitions the topic has. One that was `just_created` may take a moment to be known.
pub(crate) fn count_partitions(
    inquiry: &Inquiry,
    topic: &str,
    deadline: Instant,
    just_created: bool,
) -> Result<NonZeroU32, Error> {
    let operation = format!("connect to topic \"{topic}\"");
    loop {
        let metadata =
            inquiry.metadata(topic, deadline).map_err(|cause| error(operation.clone(), cause))?;
        let found = metadata.topics().iter().find(|found| found.name() == topic);
        let count = found.map_or(0, |found| found.partitions().len() as u32);
        let code = found.and_then(|found| found.error()).map(Code::from);
        match (code, NonZeroU32::new(count)) {
            (None, Some(count)) => return Ok(count),
            (Some(Code::LeaderNotAvailable | Code::UnknownTopicOrPartition), _) | (None, None)
                if just_created && Instant::now() < deadline => {}
            (Some(code), _) => {
                let error = Error::new(kind_of(code), operation);
                return Err(match kind_of(code) {
                    ErrorKind::NotFound => error.with_hint(
                        "there is no such topic; create it, or ask for it with \
                         `KafkaOptions::create`",
                    ),
                    _ => error.with_hint(code.to_string()),
                });
            }
            (None, None) => return Err(Error::new(ErrorKind::NotFound, operation)),
        }
    }
}

/// Which topics have these names now, in their order; `None` if brokers before Kafka 2.8 cannot tell. Not to know is
/// no answer: letters and progress are found by it.
pub(crate) fn identify(
    inquiry: &Inquiry,
    topics: &[&str],
    deadline: Instant,
) -> Result<Vec<Option<TopicId>>, Code> {
    loop {
        let left = deadline.saturating_duration_since(Instant::now()).max(Duration::from_secs(1));
        let answer = topic_ids(inquiry.client().client(), topics, left);
        let code =
            match answer.map(|ids| topics.iter().map(|name| ids.get(*name).copied()).collect()) {
                Ok(Some(ids)) => return Ok(ids),
                // Who was asked has not heard of one yet.
                Ok(None) => Code::UnknownTopicOrPartition,
                Err(code) => code,
            };
        if !may_ask_again(deadline) {
            // It may have lost its brokers for good (see `native::Lifeline`). Without another one the next who
            // asks hears why.
            let _ = inquiry.renew();
            return Err(code);
        }
    }
}

pub(crate) fn create(
    options: &KafkaOptions,
    partitions: NonZeroU32,
    replicas: u16,
    deadline: Instant,
) -> Result<(), Error> {
    let operation = format!("create topic \"{}\"", options.topic);
    let failed = |cause| error(operation.clone(), cause);
    let config = options.settings.client(&[], &[]);
    let admin: AdminClient<Quiet> = config.create_with_context(Quiet).map_err(failed)?;
    let partitions = i32::try_from(partitions.get()).unwrap_or(i32::MAX);
    let topic =
        NewTopic::new(&options.topic, partitions, TopicReplication::Fixed(i32::from(replicas)));
    let topic =
        options.topic_config.iter().fold(topic, |topic, (name, value)| topic.set(name, value));
    let left = deadline.saturating_duration_since(Instant::now());
    let how = AdminOptions::new().operation_timeout(Some(left)).request_timeout(Some(left));
    let results = wait(admin.create_topics([&topic], &how)).map_err(failed)?;
    match results.into_iter().next() {
        Some(Err((_, code))) if code != Code::TopicAlreadyExists => {
            Err(Error::new(kind_of(code), operation).with_hint(code.to_string()))
        }
        _ => Ok(()),
    }
}

/// Waits for an answer. Unlike an executor's `block_on` it may be called from within one.
fn wait<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}
