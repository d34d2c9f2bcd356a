//! `procession seek`: moves a subscription to another position.

use procession::{Offset, Partition, PartitionSeek, SeekTo, SubscriptionOffsets, Timestamp};
use serde::Serialize;

use super::subscriptions::{Subscriptions, change};
use crate::error::CliError;
use crate::location::LogArgs;
use crate::output::table::{Side, Table};
use crate::output::{Output, json, note};

/// Move a subscription to the earliest or latest record, an offset or a time
///
/// Prints the old and new positions, and changes them only with --execute, which is refused while the subscription
/// has members. Every record from the new position on is delivered again, even if it was parked or dead-lettered.
/// Groups that are parked below the new position stay parked.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession seek data/orders --subscription billing --to earliest
  procession seek data/orders --subscription billing --to 1042 --partition 3 --execute
  procession seek kafka://localhost:9092/orders --subscription billing --to 2026-03-01T08:00:00Z")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The subscription to move
    #[arg(long, value_name = "NAME")]
    subscription: String,
    /// `earliest`, `latest`, an offset, an RFC 3339 time, or a date (at 00:00 UTC)
    #[arg(long, value_name = "POSITION", value_parser = position)]
    to: SeekTo,
    /// Move only this partition
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Commit the new positions
    #[arg(long)]
    execute: bool,
}

/// A line of JSON.
#[derive(Debug, Serialize)]
struct Row<'a> {
    subscription: &'a str,
    partition: u32,
    from: Option<u64>,
    to: u64,
    end: u64,
    executed: bool,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let Args { log, subscription, to, partition, execute } = &args;
    let request = |offsets: SubscriptionOffsets| match partition {
        Some(number) => offsets.seek(*to).partition(Partition::new(*number)),
        None => offsets.seek(*to),
    };
    let seeks = match execute {
        true => change(log, subscription, async |offsets| request(offsets).execute().await).await?,
        false => request(Subscriptions::open(log).await?.offsets(subscription)).dry_run().await?,
    };
    let row = |seek: &PartitionSeek| Row {
        subscription,
        partition: seek.partition.get(),
        from: seek.from.map(Offset::get),
        to: seek.to.get(),
        end: seek.end.get(),
        executed: *execute,
    };
    let rows: Vec<_> = seeks.iter().map(row).collect();
    if seeks.iter().any(|seek| seek.from.is_some_and(|from| seek.to < from)) {
        note(
            &"a SQL inbox skips the records that it has already applied; to apply them again, seek with \
             `Inbox::seek` or call `Inbox::forget`",
        );
    }
    out.print(&if out.is_json() {
        rows.iter().map(json::line).collect()
    } else {
        text(&args, &rows)
    })
}

fn text(Args { subscription, execute, .. }: &Args, rows: &[Row<'_>]) -> String {
    let [a, b, c, d] = ["PARTITION", "FROM", "TO", "END"].map(|head| (head, Side::Right));
    let mut table = Table::new([a, b, c, d, ("CHANGE", Side::Left)]);
    for Row { partition, from, to, end, .. } in rows {
        let change = match *from {
            None => "new".to_owned(),
            Some(from) if from > *to => format!("back {}", from - to),
            Some(from) if from < *to => format!("forward {}", to - from),
            Some(_) => "same offset".to_owned(),
        };
        let from = from.map_or_else(|| "-".to_owned(), |from| from.to_string());
        table.row(
            [partition.to_string(), from, to.to_string(), end.to_string(), change],
            Vec::new(),
        );
    }
    let verb = if rows.iter().all(|row| row.from.is_none()) { "create" } else { "move" };
    let result = match execute {
        true => {
            format!("{verb}d subscription {subscription:?}; its next run starts at the new offsets")
        }
        false => format!(
            "dry run; to {verb} subscription {subscription:?}, stop its members and add --execute"
        ),
    };
    format!("{}{result}\n", table.print(None))
}

fn position(text: &str) -> Result<SeekTo, &'static str> {
    match text {
        "earliest" => Ok(SeekTo::Earliest),
        "latest" => Ok(SeekTo::Latest),
        _ => (text.parse().ok().map(Offset::new).map(SeekTo::Offset))
            .or_else(|| time(text).map(Timestamp::from_millis).map(SeekTo::Time))
            .ok_or(
                "expected `earliest`, `latest`, an offset, a date such as 2026-03-01, or a time with its zone such \
                 as 2026-03-01T08:00:00Z or 2026-03-01T09:00:00+01:00",
            ),
    }
}

/// Parses a date or an RFC 3339 time from 1970 on, into milliseconds since the Unix epoch.
fn time(text: &str) -> Option<i64> {
    let (date, clock) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00:00Z"));
    let [year, month, day] = numbers(date, '-', [9_999, 12, 31])?;
    let is_leap = |year: i64| year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let months = [31, 28 + i64::from(is_leap(year)), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let (length, before) = months[..month as usize].split_last()?;
    if year < 1970 || !(1..=*length).contains(&day) {
        return None;
    }
    let years: i64 = (1970..year).map(|year| 365 + i64::from(is_leap(year))).sum();
    let days = years + before.iter().sum::<i64>() + day - 1;

    let (clock, zone) = clock.split_at(clock.find(['Z', 'z', '+', '-'])?);
    let east_minutes = match zone.split_at(1) {
        ("Z" | "z", "") => 0,
        (sign @ ("+" | "-"), offset) => {
            let [hours, minutes] = numbers(offset, ':', [23, 59])?;
            (hours * 60 + minutes) * if sign == "+" { 1 } else { -1 }
        }
        _ => return None,
    };
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    let [hour, minute, second] = numbers(clock, ':', [23, 59, 60])?;
    let [nanos] = numbers(&format!("{fraction:0<9}"), ':', [999_999_999])?;
    let minutes = (days * 24 + hour) * 60 + minute - east_minutes;
    Some((minutes * 60 + second) * 1_000 + nanos / 1_000_000).filter(|millis| *millis >= 0)
}

/// Exactly `N` decimal numbers, each at most its maximum.
fn numbers<const N: usize>(text: &str, separator: char, maxima: [i64; N]) -> Option<[i64; N]> {
    let number =
        |part: &str| part.bytes().all(|c| c.is_ascii_digit()).then(|| part.parse().ok())?;
    let all: Vec<i64> = text.split(separator).map(number).collect::<Option<_>>()?;
    all.iter().zip(maxima).all(|(number, max)| *number <= max).then(|| all.try_into().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_date_or_has_a_zone() {
        assert_eq!(time("1970-01-01"), Some(0));
        assert_eq!(time("2024-02-29T12:30:15.25Z"), Some(1_709_209_815_250));
        assert_eq!(time("2026-03-01T09:00:00+01:00"), Some(1_772_352_000_000));
        assert_eq!(time("2026-03-01 02:30:00-05:30"), Some(1_772_352_000_000));
        let wrong = "2026-03-01T08:00:00 2026-02-29 2026-00-01 2026-13-01 2026-03-00 2026-03-01T24:00:00Z \
                     2026-03-01T08:00Z 2026-03-01T08:00:00Zé 1969-12-31 26-03-01 2026-03 -1 yesterday";
        for text in wrong.split(' ').chain([""]) {
            assert!(position(text).is_err(), "{text}");
        }
    }
}
