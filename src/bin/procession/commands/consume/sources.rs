//! The logs that a consumer reads: one log, a list of topics, or the topics that match a pattern.

use procession::{ConsumerBuilder, Handle};

#[cfg(feature = "kafka")]
pub(super) use self::pattern::matching_topics;
use super::args::Args;
use super::config::Config;
use super::log_name::LogName;
use crate::error::CliError;
use crate::location::{Location, split_topics};
use crate::output::note;

pub(super) fn are_several(args: &Args) -> bool {
    args.pattern
        || matches!(&args.log.location, Location::Kafka { topic, .. } if topic.contains(','))
}

/// Empty for a pattern that the consumer follows.
pub(super) async fn locations(args: &Args, config: &Config) -> Result<Vec<Location>, CliError> {
    let Location::Kafka { brokers, topic } = &args.log.location else {
        return match args.pattern {
            true => Err("--pattern needs Kafka, as in 'kafka://HOST:PORT/orders-.*'".into()),
            false => Ok(vec![args.log.location.clone()]),
        };
    };
    let at = |topic: &str| Location::Kafka { brokers: brokers.clone(), topic: topic.to_owned() };
    if !args.pattern {
        return Ok(split_topics(&args.log.location));
    }
    if !args.until_end {
        return Ok(Vec::new());
    }
    let is_named = |log: &LogName, name: &str| matches!(log.locate(&args.log.location), Location::Kafka { topic, .. } if topic == name);
    let mut topics: Vec<String> = pattern::matching(args).await?;
    topics.retain(|name| !config.written_logs().any(|log| is_named(log, name)));
    match topics.is_empty() {
        true => Err(no_match(topic).into()),
        false => Ok(topics.iter().map(|it| at(it)).collect()),
    }
}

/// Subscribes to the topics that match now or later.
pub(super) async fn follow(args: &Args) -> Result<ConsumerBuilder, CliError> {
    pattern::subscribe(args).await
}

pub(super) fn report_no_match(args: &Args, handle: &Handle) {
    if let Location::Kafka { topic, .. } = &args.log.location
        && handle.log_uuids().is_empty()
    {
        note(&format!("{}; waiting for such a topic", no_match(topic)));
    }
}

fn no_match(pattern: &str) -> String {
    format!(
        "no source topic matches \"{pattern}\"; the pattern is a regular expression for the whole name, such as orders-.*"
    )
}

#[cfg(feature = "kafka")]
mod pattern {
    use procession::kafka::KafkaOptions;
    use procession::{ErrorKind, KafkaLog, Log};

    use super::{Args, CliError, ConsumerBuilder, Location};

    pub(super) async fn matching(args: &Args) -> Result<Vec<String>, CliError> {
        Ok(matching_topics(args).await?.iter().map(|log| log.info().name.clone()).collect())
    }

    pub(in super::super) async fn matching_topics(args: &Args) -> Result<Vec<KafkaLog>, CliError> {
        match options(args)?.matching().await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            logs => Ok(logs?),
        }
    }

    pub(super) async fn subscribe(args: &Args) -> Result<ConsumerBuilder, CliError> {
        Ok(options(args)?.subscribe_matching(&*args.subscription).await?)
    }

    fn options(args: &Args) -> Result<KafkaOptions, CliError> {
        let Location::Kafka { brokers, topic } = &args.log.location else {
            unreachable!("`locations` has refused the pattern");
        };
        crate::location::kafka_options(brokers, topic, &args.log.client)
    }
}

#[cfg(not(feature = "kafka"))]
mod pattern {
    use std::future::{Ready, ready};

    pub(super) use self::{refuse as matching, refuse as subscribe};
    use super::{Args, CliError};

    pub(super) fn refuse<T>(_: &Args) -> Ready<Result<T, CliError>> {
        ready(Err(
            "this build of the CLI has no Kafka support; install it with `--features cli,kafka`"
                .into(),
        ))
    }
}
