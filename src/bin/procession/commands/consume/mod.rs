//! `consume`: runs a subscription that prints records, or passes them to a command or an HTTP endpoint.

mod admin;
mod args;
mod config;
mod exec;
mod http;
mod keys;
mod log_name;
mod logs;
mod members;
mod pipe;
mod processes;
mod settings;
mod sources;
mod times;
mod verdict;

use std::error::Error as _;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use futures::FutureExt;
use procession::{ConsumerBuilder, ErrorKind, Summary, Warning};
use procession_core::Remedy;

pub(crate) use self::args::Args;
use self::config::{Config, PolicyName};
use self::exec::Commands;
use self::http::{EventSettings, HttpSettings, Push};
use self::log_name::LogName;
use self::logs::Logs;
pub(crate) use self::times::{duration, retention};
use self::verdict::{Halt, Judge};
use crate::error::CliError;
use crate::location::Location;
use crate::output::names::{self, shell_word};
use crate::output::{LogFormat, Output, logging, note};
use crate::stop;

/// The default numbers of commands and of requests that run at once.
const COMMANDS: u16 = 16;
const REQUESTS: u16 = 64;

pub(crate) async fn run(mut args: Args, out: Output) -> Result<(), CliError> {
    args.log_format.install();
    let mut config = args.config.as_deref().map(Config::read).transpose()?.unwrap_or_default();
    config.turn_timeout = args.timeout.or(config.turn_timeout);
    config.concurrency = args.concurrency.or(config.concurrency);
    config.on_exhausted =
        args.park.clone().map(LogName::At).map(PolicyName::Park).or(config.on_exhausted);
    config.park_retention = args.park_retention.or(config.park_retention);
    let client = &mut args.log.client;
    client.park_retention = config.park_retention;
    client.starts_at_earliest = !config.has_start;
    client.progress_bytes_max = client.progress_bytes_max.or(config.progress_bytes_max);
    if let Some(format) = config.key_format.clone() {
        names::set_key_format(format);
    }
    keys::check(&config)?;
    let push = args.http.open(HttpSettings {
        subscription: &args.subscription,
        timeout: config.timeout(),
        events: EventSettings {
            record_headers: config.record_headers.clone(),
            portable_headers: config.portable_headers,
            unwrap_events: config.unwrap_events,
            // A folder's name differs between hosts.
            names_logs: !matches!(args.log.location, Location::File(_)),
        },
        threads: settings::workers(&config),
        until_end: args.until_end,
    })?;
    if push.is_some() || args.exec.is_some() {
        config.default_to_production(&args.subscription);
    }
    if push.is_some() || args.log_format == LogFormat::Json {
        logging::log_as_service();
    }
    args.admin.record_metrics()?;
    let mut logs = Logs::open(&args, &config).await?;
    let result = consume(&args, &config, &mut logs, push, out).await;
    let closed = logs.close().await;
    result.and_then(|()| Ok(closed?))
}

async fn consume(
    args: &Args,
    config: &Config,
    logs: &mut Logs<'_>,
    push: Option<Push>,
    out: Output,
) -> Result<(), CliError> {
    let halt: Arc<OnceLock<Halt>> = Arc::default();
    let default = if push.is_some() { REQUESTS } else { COMMANDS };
    let concurrency = config.concurrency.map_or(default, u16::from).into();
    let mut builder = logs.subscribe().await?;
    if push.is_some() || args.exec.is_some() {
        builder = settings::with_timeout(builder, config);
    } else {
        builder = pipe::configure(builder, config);
    }
    if args.exec.is_some() {
        builder = builder.concurrency(concurrency);
    }
    if let Some(push) = &push {
        builder = settings::for_http(builder, config).runtime(push.runtime());
        crate::open_files::check_limit(push.requests(concurrency));
        // `Bulk` has its own default.
        if config.concurrency.is_some() || !push.sends_batches() {
            builder = builder.concurrency(concurrency);
        }
    }
    builder = settings::apply(builder, args, config, logs).await?;
    if !logging::is_service() {
        builder = print_warnings(builder, args, Arc::clone(&halt));
    }
    let commands = args.exec.as_deref().map(|script| Commands::new(script, config.timeout()));
    let commands = commands.transpose()?.map(Arc::new);
    let consumer = builder.build()?;
    sources::report_no_match(args, &consumer.handle());
    keys::copy_pauses(&consumer.handle(), config).await?;
    let endpoint = push.as_ref().map(Push::endpoint);
    let _server = args.admin.serve(consumer.handle(), logs.coordinator())?;

    let (handle, running, called) = (consumer.handle(), commands.clone(), endpoint.clone());
    let shut_down = move || {
        if let Some(all) = &running {
            all.begin_shutdown(handle.extension().shutdown_cancels_after());
        }
        if let Some(endpoint) = &called {
            endpoint.begin_shutdown();
        }
        handle.request_shutdown();
    };
    let running = commands.clone();
    stop::on_signal(shut_down.clone(), move || {
        if let Some(all) = &running {
            all.stop();
        }
    })?;

    if push.is_none() {
        stop::on_stdout_closed(shut_down)?;
    }
    let judge = Judge { consumer: consumer.handle(), halt: Arc::clone(&halt) };
    let result = match (push, commands.clone()) {
        (Some(push), _) => push.run(consumer).await,
        (None, Some(commands)) => {
            let has_breaker = consumer.handle().extension().has_circuit_breaker();
            let handler = move |turn| {
                let judge = judge.clone();
                Arc::clone(&commands)
                    .run(turn, has_breaker)
                    .map(move |verdict| judge.result(verdict))
            };
            consumer.run(handler).await
        }
        (None, None) => pipe::run(consumer, judge, out, sources::are_several(args)).await,
    };
    let interrupted = commands.inspect(|all| all.stop()).map_or(0, |all| all.interrupted())
        + endpoint.map_or(0, |it| it.interrupted());
    match (result, halt.get()) {
        (Err(e), _) if e.remedy() == Some(Remedy::OrderingKey) => {
            Err(format!("{e} `{}`", keys::ordering_setting(config)).into())
        }
        (Err(e), _) if e.kind() != ErrorKind::Exhausted => Err(e.into()),
        (_, Some(Halt::Error(message))) => Err(message.as_str().into()),
        (_, Some(Halt::PipeClosed)) => Ok(()),
        (Err(e), None) => {
            let cause = e.source().map(|cause| format!(": {cause}")).unwrap_or_default();
            Err(format!("{e}{cause}").into())
        }
        (Ok(summary), None) => report(&summary, interrupted, config, args),
    }
}

fn print_warnings(
    builder: ConsumerBuilder,
    args: &Args,
    halt: Arc<OnceLock<Halt>>,
) -> ConsumerBuilder {
    let if_stuck = if args.exec.is_none() { "; standard output is not being read" } else { "" };
    if sources::are_several(args) {
        // A `Warning` has only the number of its log, while its event has the name.
        logging::log_warnings(if_stuck);
        return builder;
    }
    let (is_printing, stuck_at) = (args.exec.is_none(), Mutex::new(None::<Instant>));
    builder.on_warning(move |warning| {
        if is_printing && matches!(warning, Warning::TurnSlow { .. }) {
            // All turns of a page are reported together.
            let before =
                stuck_at.lock().unwrap_or_else(PoisonError::into_inner).replace(Instant::now());
            if before.is_some_and(|at| at.elapsed() < Duration::from_secs(10)) {
                return;
            }
        }
        // The handler is the CLI's own, so its user has no remedy for that warning.
        if halt.get().is_none() && !matches!(warning, Warning::HandlerBlocks { .. }) {
            let advice = if matches!(warning, Warning::TurnSlow { .. }) { if_stuck } else { "" };
            note(&format!("{warning}{advice}"));
        }
    })
}

/// Reports records that were not handled.
fn report(
    summary: &Summary,
    interrupted: usize,
    config: &Config,
    args: &Args,
) -> Result<(), CliError> {
    let policies = [&config.on_exhausted, &config.on_permanent];
    if summary.records_parked > 0
        && let Some(park) = policies.into_iter().flatten().find_map(PolicyName::park_log)
    {
        let parked = summary.records_parked;
        let park = shell_word(&park.locate(&args.log.location).to_string());
        note(&format!(
            "records parked: {parked}; `procession parked list --log {park}` shows those that remain"
        ));
    }
    let set_aside = summary.records_parked + summary.records_dead + summary.redrives_failed;
    match (summary.turns_open.max(interrupted), summary.groups_blocked) {
        (0, 0) if args.until_end && set_aside > 0 => Err(CliError::set_aside(format!(
            "records that were not handled, and are in a park or dead-letter log: {set_aside}"
        ))),
        (0, 0) => Ok(()),
        (0, blocked) => {
            let blocks = policies.iter().any(|it| matches!(it, Some(PolicyName::Block)));
            let cause = match blocks {
                true => "by a failed record",
                false => {
                    "by a record that cannot be parked, or by parked records from before a resize"
                }
            };
            Err(format!("keys blocked {cause}: {blocked}").into())
        }
        (open, _) => Err(format!(
            "records that did not finish within the shutdown timeout, and will run again: {open}"
        )
        .into()),
    }
}
