//! Parses the times in arguments and in the configuration.

use std::time::Duration;

use procession_core::production::parse_time_limit;

/// A number without a unit is in seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, &'static str> {
    let units = [("ms", 0.001), ("s", 1.0), ("min", 60.0), ("m", 60.0), ("h", 3600.0), ("", 1.0)];
    let seconds = units.iter().find_map(|(unit, seconds)| {
        Some(text.strip_suffix(*unit)?.trim().parse::<f64>().ok()? * seconds)
    });
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration
        .filter(|it| !it.is_zero())
        .ok_or("expected a time above zero, such as 30s, 500ms or 5m")
}

/// Unlike a timeout, it needs a unit, which may be days.
pub(crate) fn retention(text: &str) -> Result<Duration, &'static str> {
    let time = parse_time_limit(text).filter(|time| time.as_millis() > 0);
    time.ok_or("expected a time above zero, such as 12h or 7d, or `unlimited`")
}
