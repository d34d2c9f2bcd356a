//! The commands of the CLI that move records.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use http_bench::{Endpoint, bare_loop};
use tempfile::NamedTempFile;

use crate::Feature;
use crate::bare::{self, Writer};
use crate::input::numbers;
use crate::meter::{Meter, Timing};
use crate::site::{Amount, Case};

/// The CLI's default with `--http`.
const CONCURRENCY: usize = 64;

pub(crate) const FEATURES: &[Feature] = &[
    Feature::new("cli-send", send, bare_send),
    Feature::new("cli-cat", |case| print(case, "cat LOG"), bare_print),
    Feature::new(
        "cli-consume",
        |case| print(case, "consume LOG SUBSCRIPTION --until-end"),
        bare_print,
    ),
    Feature::new("cli-http", push, bare_push),
    Feature::new("cli-exec", exec, bare_exec),
];

/// In `line`, `LOG` stands for the URL, and `SUBSCRIPTION` for that option with this name.
pub(crate) fn command(case: &Case, line: &str, url: &str, name: &str) -> Result<Command> {
    let mut command = Command::new(case.cli()?);
    for word in line.split(' ') {
        match word {
            "LOG" => command.arg(url),
            "SUBSCRIPTION" => command.args(["--subscription", name]),
            word => command.arg(word),
        };
    }
    Ok(command)
}

pub(crate) fn run(command: &mut Command) -> Result<Timing> {
    Timing::of(|| {
        let output = command.stdout(Stdio::null()).output().context("cannot run the CLI")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    })
}

fn json_lines(case: &Case) -> Result<NamedTempFile> {
    let file = NamedTempFile::with_suffix(".jsonl")?;
    let mut lines = BufWriter::new(file.as_file());
    for item in case.items(Amount::All) {
        lines.write_all(&item.payload)?;
        lines.write_all(b"\n")?;
    }
    lines.flush()?;
    drop(lines);
    Ok(file)
}

fn send(case: &Case) -> Result<Timing> {
    let (file, url) = (json_lines(case)?, case.target(&case.new_name())?);
    run(command(case, "send LOG --key key --file", &url, "")?.arg(file.path()))
}

/// Like the CLI, it also connects.
fn bare_send(case: &Case) -> Result<Timing> {
    #[derive(serde::Deserialize)]
    struct Line<'a> {
        key: &'a str,
    }
    let (file, mut writer) = (json_lines(case)?, Writer::unconnected(case)?);
    Timing::of(|| {
        for line in BufReader::new(File::open(file.path())?).lines() {
            let line = line?;
            writer
                .push(serde_json::from_str::<Line<'_>>(&line)?.key.as_bytes(), line.as_bytes())?;
        }
        writer.flush()
    })
}

/// Reads a pipe until it has had a line for each record.
fn receive(pipe: impl Read, meter: &Meter, records: usize) -> Result<Timing> {
    let mut pipe = BufReader::with_capacity(1 << 16, pipe);
    for _ in 0..records {
        ensure!(pipe.skip_until(b'\n')? > 0, "lines are missing");
        meter.mark_first();
    }
    let timing = meter.until(Instant::now());
    std::io::copy(&mut pipe, &mut std::io::sink())?;
    timing
}

fn print(case: &Case, line: &str) -> Result<Timing> {
    let source = case.source(Amount::All)?;
    let (mut command, meter) =
        (command(case, line, &source.url, &case.new_name())?, Meter::start(0));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let timing = receive(child.stdout.take().context("no pipe")?, meter, source.records);
    ensure!(child.wait()?.success(), "the CLI has failed");
    timing
}

fn bare_print(case: &Case) -> Result<Timing> {
    let (source, (reader, writer)) = (case.source(Amount::All)?, std::io::pipe()?);
    let (records, mut lines) = (source.records, BufWriter::with_capacity(1 << 16, writer));
    let received = std::thread::spawn(move || receive(reader, Meter::start(0), records));
    let mut left = records;
    bare::for_each(case, source, move |key, payload| {
        [key, b"\t", payload, b"\n"].into_iter().try_for_each(|part| lines.write_all(part))?;
        left -= 1;
        Ok(if left == 0 { lines.flush() } else { Ok(()) }?)
    })?;
    received.join().ok().context("the reader has panicked")?
}

/// From the first request of `send` to its last.
fn requests(case: &Case, send: impl FnOnce(&str) -> Result<()>) -> Result<Timing> {
    let records = case.items(Amount::Few).len();
    let endpoint = Endpoint::start(Duration::ZERO, records as u64)?;
    send(endpoint.url())?;
    let work = Duration::from_secs_f64(records as f64 / endpoint.records_per_s()?);
    Ok(Timing { start: Duration::ZERO, work })
}

fn consume_few(case: &Case) -> Result<Command> {
    let url = &case.source(Amount::Few)?.url;
    command(case, "consume LOG SUBSCRIPTION --until-end", url, &case.new_name())
}

fn push(case: &Case) -> Result<Timing> {
    requests(case, |url| run(consume_few(case)?.args(["--http", url])).map(drop))
}

/// It reads no log.
fn bare_push(case: &Case) -> Result<Timing> {
    let mut lanes = vec![Vec::new(); CONCURRENCY];
    for item in case.items(Amount::Few) {
        lanes[numbers(&item.payload)?.1 % CONCURRENCY].push(item.payload.clone());
    }
    requests(case, |url| bare_loop(&url.parse()?, &Default::default(), lanes))
}

fn exec(case: &Case) -> Result<Timing> {
    run(consume_few(case)?.args(["--exec", "cat"]))
}

fn bare_exec(case: &Case) -> Result<Timing> {
    let source = case.source(Amount::Few)?;
    Timing::of(|| {
        bare::for_each(case, source, |_, payload| {
            let mut command = Command::new("sh");
            command.args(["-c", "cat"]).stdin(Stdio::piped()).stdout(Stdio::null());
            let mut child = command.spawn()?;
            child.stdin.take().context("no pipe")?.write_all(payload)?;
            ensure!(child.wait()?.success(), "the command has failed");
            Ok(())
        })
    })
}
