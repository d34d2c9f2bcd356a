//! The commands of the CLI that inspect or change a log or a subscription.

use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use procession::{Log, Position};

use crate::cli::{command, run};
use crate::meter::Timing;
use crate::site::{Amount, Backend, Case};
use crate::{Feature, bare, consuming};

const OWN_LOGS: &[Backend] = &[Backend::File, Backend::Postgres];

pub(crate) const FEATURES: &[Feature] = &[
    Feature::new("cli-parked-list", |case| on_parked(case, "parked list --log LOG"), bare_read),
    Feature::new(
        "cli-parked-redrive",
        |case| on_parked(case, "parked redrive --log LOG --all"),
        bare_read,
    ),
    Feature::timed("cli-init", |case| last_of(case, &["init LOG SUBSCRIPTION"])),
    Feature::timed("cli-status", |case| after_consume(case, "status LOG SUBSCRIPTION")),
    Feature::timed("cli-explain", |case| after_consume(case, "explain LOG t0/0 SUBSCRIPTION")),
    Feature::timed("cli-seek", |case| {
        after_consume(case, "seek LOG SUBSCRIPTION --to earliest --execute")
    }),
    Feature::timed("cli-skip", skip),
    Feature::timed("cli-remove-subscription", |case| {
        after_consume(case, "remove-subscription LOG SUBSCRIPTION --execute")
    })
    .on(OWN_LOGS),
    Feature::timed("cli-admin-status", admin_status),
    Feature::timed("cli-resize", |case| on_empty(case, "resize LOG --partitions 16")),
    Feature::timed("cli-create", |case| on_new(case, "create LOG")).on(OWN_LOGS),
    Feature::timed("cli-migrate", |case| on_new(case, "migrate LOG")).on(&[Backend::Postgres]),
    Feature::timed("cli-retention", |case| last_of(case, &["retention LOG"])).on(OWN_LOGS),
    Feature::timed("cli-verify", |case| last_of(case, &["verify LOG"])).on(&[Backend::File]),
    Feature::timed("cli-plan", |case| on_new(case, "plan --rate 500 --service-ms 40"))
        .on(&[Backend::File]),
];

/// Runs the lines with one subscription, and returns the time of the last.
fn last_of(case: &Case, lines: &[&str]) -> Result<Timing> {
    let (url, name) = (&case.source(Amount::All)?.url, case.new_name());
    let timings = lines.iter().map(|line| run(&mut command(case, line, url, &name)?));
    timings.collect::<Result<Vec<_>>>()?.pop().context("no line")
}

fn after_consume(case: &Case, line: &str) -> Result<Timing> {
    last_of(case, &["consume LOG SUBSCRIPTION --until-end", line])
}

fn on_new(case: &Case, line: &str) -> Result<Timing> {
    run(&mut command(case, line, &case.target(&case.new_name())?, "")?)
}

fn on_empty(case: &Case, line: &str) -> Result<Timing> {
    let url = case.target(&case.new_name())?;
    case.with_log(&url, async |_| Ok(()))?;
    run(&mut command(case, line, &url, "")?)
}

fn on_parked(case: &Case, line: &str) -> Result<Timing> {
    let (url, log) = consuming::parked(case, &case.new_name())?;
    case.block_on(async { Ok(log.close().await?) })?;
    run(&mut command(case, line, &url, "")?)
}

/// Like the CLI, it also connects.
fn bare_read(case: &Case) -> Result<Timing> {
    let Timing { start, work } = bare::read(case)?;
    Ok(Timing { start: Duration::ZERO, work: start + work })
}

fn skip(case: &Case) -> Result<Timing> {
    let url = &case.source(Amount::All)?.url;
    let ends = case.with_log(url, async |log| Ok(log.ends(Position::End).await?))?;
    let partition = ends.iter().position(|end| end.get() > 0).context("no record")?;
    let skip = format!("skip LOG SUBSCRIPTION --partition {partition} --offset 0 --execute");
    last_of(case, &["seek LOG SUBSCRIPTION --to earliest --execute", &skip])
}

fn admin_status(case: &Case) -> Result<Timing> {
    let (url, name) = (&case.source(Amount::Few)?.url, case.new_name());
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut consume =
        command(case, &format!("consume LOG SUBSCRIPTION --admin {address}"), url, &name)?;
    let mut status = command(case, &format!("admin status --url {address}"), url, &name)?;
    let mut consumer = consume.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // Long enough to start and to finish the records.
    std::thread::sleep(Duration::from_secs(5));
    let timing = run(&mut status);
    consumer.kill()?;
    consumer.wait()?;
    timing
}
