//! Sets up the consumer from the defaults, the configuration file and the options, in that order.

use std::time::Duration;

use procession::{Class, ConsumerBuilder};
use serde_json::json;

use super::args::Args;
use super::config::Config;
use super::http::epochs::ClockFence;
use super::keys;
use super::log_name::LogName;
use super::logs::Logs;
use crate::error::CliError;

/// How much later than the handler the consumer applies a timeout. A command and its children have 5 s each to exit.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(15);

/// The threads that send requests. One saturates most endpoints, and wakes no other.
pub(super) fn workers(config: &Config) -> usize {
    config.workers.map_or(1, u16::from).into()
}

pub(super) fn for_http(builder: ConsumerBuilder, config: &Config) -> ConsumerBuilder {
    builder.workers(workers(config)).fence(ClockFence::new())
}

/// The handlers end their own calls at a timeout. The consumer's replaces the rule for overdue turns, which would fail
/// a call after five minutes.
pub(super) const fn with_timeout(builder: ConsumerBuilder, config: &Config) -> ConsumerBuilder {
    match config.turn_timeout {
        Some(limit) => builder.turn_timeout(limit.saturating_add(TIMEOUT_MARGIN)),
        None => builder,
    }
}

pub(super) async fn apply(
    builder: ConsumerBuilder,
    args: &Args,
    config: &Config,
    logs: &mut Logs<'_>,
) -> Result<ConsumerBuilder, CliError> {
    let mut builder = builder.settings(&config.settings);
    if let Some(name) = &config.on_exhausted {
        let setting = if args.park.is_some() { "--park" } else { "`on_exhausted`" };
        builder = builder.on_exhausted(logs.policy(name, setting).await?);
    }
    if let Some(name) = &config.on_permanent {
        let policy = logs.policy(name, "`on_permanent`").await?;
        builder = builder
            .on_exhausted_of(Class::Permanent, policy.clone())
            .on_exhausted_of(Class::Corrupt, policy);
    }
    let source = &args.log.location;
    let is_needed = |log: &&LogName| !log.is_beside_file_or_database(source);
    if let Some(log) = config.progress_overflow.as_ref().filter(is_needed) {
        let log = logs.other(&log.locate(source), "`progress_overflow`").await?;
        builder = builder.progress_overflow(log);
    }
    if let Some(log) = config.controls.as_ref().filter(is_needed) {
        builder = builder.controls(logs.other(&log.locate(source), "`controls`").await?);
    }
    if let Some(log) = &config.park_when_full {
        builder = builder.park_when_full(logs.letters(log, "park", "`park_when_full`").await?);
    }
    Ok(with_options(keys::apply(builder, config), args))
}

fn with_options(mut builder: ConsumerBuilder, args: &Args) -> ConsumerBuilder {
    // As settings, these keep the backoff and the details of the breaker that the file has set.
    let settings = json!({
        "retry_attempts": args.attempts,
        "circuit_breaker": args.circuit_breaker.then_some(true),
    });
    builder = builder.settings(&serde_json::from_value(settings).expect("the keys are valid"));
    if args.until_end {
        builder = builder.until_end();
    }
    if let Some(name) = &args.member_name {
        builder = builder.member_name(name);
    }
    if args.abandon_letters {
        builder = builder.abandon_letters();
    }
    if let Some(limit) = args.drain_within {
        builder = builder.drain_within(limit);
    }
    builder
}
