//! The target of a seek, and its text form.

use std::fmt;
use std::str::FromStr;
use std::time::SystemTime;

use jiff::civil::Date;
use jiff::tz::TimeZone;

use crate::production::parse_duration;
use crate::types::{Offset, Timestamp};
use crate::{Error, ErrorKind};

/// The target of a seek, by [`SubscriptionOffsets`](crate::SubscriptionOffsets::seek) or a
/// [`Handle`](crate::Handle::seek).
///
/// It parses from `earliest`, `latest`, an offset, a date (at 00:00 UTC), an RFC 3339 time, or a time before now
/// such as `-45s`, `-90min`, `-1h30m` or `-2d`. A relative time is resolved when it is parsed and displayed as that
/// instant, so every member that gets the value or its text moves to the same time.
///
/// ```
/// # use procession_core::{Error, SeekTo};
/// let to: SeekTo = "-1h".parse()?;
/// assert_eq!(to.to_string().parse::<SeekTo>()?, to);
/// # Ok::<_, Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SeekTo {
    /// The oldest record in the log.
    Earliest,
    /// The end of the log: only records that are appended later are delivered.
    Latest,
    /// This offset, from the earliest one up to and including the end.
    Offset(Offset),
    /// The first record with a log time at or after this time, or the end if there is none.
    Time(Timestamp),
}

impl FromStr for SeekTo {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse(text, SystemTime::now().into()).ok_or_else(|| {
            Error::new(ErrorKind::Config, format!("parse the position {text:?}")).with_hint(
                "expected `earliest`, `latest`, an offset, a time before now such as -30m, -1h or -2d, a date such \
                 as 2026-03-01, or a time with its zone such as 2026-03-01T08:00:00Z or 2026-03-01T09:00:00+01:00",
            )
        })
    }
}

/// A time is written in UTC, and limited to the years 1970 to 9999.
impl fmt::Display for SeekTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Earliest => f.write_str("earliest"),
            Self::Latest => f.write_str("latest"),
            Self::Offset(offset) => write!(f, "{offset}"),
            Self::Time(time) => {
                let millis = time.as_millis().clamp(0, jiff::Timestamp::MAX.as_millisecond());
                let time =
                    jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX);
                let digits = if time.subsec_millisecond() == 0 { 0 } else { 3 };
                write!(f, "{time:.digits$}")
            }
        }
    }
}

fn parse(text: &str, now: Timestamp) -> Option<SeekTo> {
    let millis = match (text, text.strip_prefix('-'), text.parse()) {
        ("earliest", ..) => return Some(SeekTo::Earliest),
        ("latest", ..) => return Some(SeekTo::Latest),
        (_, _, Ok(offset)) => return Some(SeekTo::Offset(Offset::new(offset))),
        (_, Some(age), _) => now.as_millis().saturating_sub(duration_ms(age)?).max(0),
        _ => time(text)?,
    };
    Some(SeekTo::Time(Timestamp::from_millis(millis)))
}

fn duration_ms(text: &str) -> Option<i64> {
    parse_duration(text)?.as_millis().try_into().ok()
}

/// Parses a date or an RFC 3339 time from 1970 on, into milliseconds since the Unix epoch.
fn time(text: &str) -> Option<i64> {
    let time = match Date::strptime("%F", text) {
        Ok(date) => TimeZone::UTC.to_timestamp(date.into()),
        Err(_) => text.parse(),
    };
    Some(time.ok()?.as_millisecond()).filter(|millis| *millis >= 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_772_352_000_000);

    #[test]
    fn a_time_is_a_date_or_has_a_zone() {
        assert_eq!(time("1970-01-01"), Some(0));
        assert_eq!(time("2024-02-29T12:30:15.25Z"), Some(1_709_209_815_250));
        assert_eq!(time("2026-03-01T09:00:00+01:00"), Some(1_772_352_000_000));
        assert_eq!(time("2026-03-01 02:30:00-05:30"), Some(1_772_352_000_000));
        let wrong = "2026-03-01T08:00:00 2026-02-29 2026-00-01 2026-13-01 2026-03-00 2026-03-01T24:00:00Z \
                     2026-03-01T08:00:00Zé 1969-12-31 26-03-01 2026-03 -1 yesterday \
                     - -h 1h -1h30 -90 --1h -1é -999999999999999d";
        for text in wrong.split(' ').chain([""]) {
            assert_eq!(parse(text, NOW), None, "{text}");
        }
    }

    #[test]
    fn a_target_is_displayed_in_an_absolute_form_that_parses_back() {
        for (text, shown) in [
            ("earliest", "earliest"),
            ("latest", "latest"),
            ("1042", "1042"),
            ("-45s", "2026-03-01T07:59:15Z"),
            ("-1h30m", "2026-03-01T06:30:00Z"),
            ("-90min", "2026-03-01T06:30:00Z"),
            ("-1.5h", "2026-03-01T06:30:00Z"),
            ("-1ms", "2026-03-01T07:59:59.999Z"),
            ("-2d", "2026-02-27T08:00:00Z"),
            ("-99999d", "1970-01-01T00:00:00Z"),
            ("2024-02-29T13:30:15.05+01:00", "2024-02-29T12:30:15.050Z"),
            ("2026-03-01T08:00Z", "2026-03-01T08:00:00Z"),
            ("9999-12-29T23:59:59.999Z", "9999-12-29T23:59:59.999Z"),
        ] {
            let to = parse(text, NOW).unwrap();
            assert_eq!((&*to.to_string(), shown.parse().ok()), (shown, Some(to)));
        }
    }
}
