//! Creates one of a subscription's own topics, with as much as the brokers allow.

use std::time::Instant;

use procession_core::Error;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::needs::{Needs, Properties};
use crate::api::connect::open_new;
use crate::api::log::KafkaLog;
use crate::cluster::{Clients, create};
use crate::config::KafkaOptions;
use crate::support::errors::{code_of, error};

pub(super) struct Created {
    /// An error is retryable, because the topic exists.
    pub(super) log: Result<KafkaLog, Error>,
    /// What the brokers have accepted. `None` if another replica was first.
    pub(super) properties: Option<Properties>,
}

/// Blocks. If the brokers refuse all attempts, the error is that of the one that asks for the least.
pub(super) fn create_topic(options: KafkaOptions, needs: &Needs) -> Result<Created, Error> {
    // Not the source's client, which may create a topic by asking for it.
    let clients = Clients::of(&options.settings);
    let operation = format!("create topic {:?}", options.topic);
    let client = clients.connect().map_err(|cause| error(operation, cause))?;
    let deadline = || Instant::now() + options.connect_within;
    let try_with = |properties: Properties| {
        let mut options = options.clone();
        for (name, value) in &properties {
            options = options.topic_config(*name, value);
        }
        let is_first = create(&client, &options, needs.partitions(), needs.replicas(), deadline())?;
        Ok(is_first.then_some(properties))
    };
    let mut outcome = try_with(needs.properties());
    for properties in needs.attempts().into_iter().skip(1) {
        if outcome.as_ref().is_err_and(is_over_a_limit) {
            outcome = try_with(properties);
        }
    }
    let properties = outcome?;
    match open_new(options, &clients) {
        Err(error) if !error.is_retryable() => Err(error),
        log => Ok(Created { log, properties }),
    }
}

/// Whether the brokers may accept the topic with other properties.
pub(super) fn is_over_a_limit(error: &Error) -> bool {
    matches!(
        code_of(error),
        Some(Code::PolicyViolation | Code::InvalidConfig | Code::InvalidRequest)
    )
}

/// Whether another topic has this name, except for `.` and `_`. Nothing else is wrong with the name of an own topic.
pub(super) fn is_collision(error: &Error) -> bool {
    code_of(error) == Some(Code::InvalidTopic)
}
