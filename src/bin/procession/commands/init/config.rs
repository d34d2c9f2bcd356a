//! The configuration that `init` prints.

use std::time::Duration;

use humantime::format_duration;
use procession_core::production::{DRAIN_WITHIN, RETRY_FOR, Role, TURN_TIMEOUT};

use super::Args;
use crate::output::names::shell_word;

/// The time that a shutdown may need after its drain.
const EXIT_WITHIN: Duration = Duration::from_secs(20);
/// `retry_for` lasts for at least this many timeouts.
const TIMEOUTS_MIN: u32 = 3;

/// It names no server or folder, so that one file serves every environment.
pub(super) fn text(args: &Args) -> String {
    let (log, name) = (shell_word(&args.log.location.to_string()), shell_word(&args.subscription));
    let login = args.log.client.reminder();
    let [parked, controls, progress] =
        [Role::Parked, Role::Controls, Role::Progress].map(|it| it.log_name(&args.subscription));
    let retry = RETRY_FOR.max(args.timeout.unwrap_or_default().saturating_mul(TIMEOUTS_MIN));
    let retry_for = format_duration(retry);
    let time_limits = time_limits(args.timeout);
    let park_retention = match args.park_retention {
        None => String::new(),
        Some(Duration::MAX) => "park_retention = \"unlimited\"\n".to_owned(),
        Some(time) => format!(
            "# The park topic deletes records after this time, so redrive them sooner.\npark_retention = \"{}\"\n",
            format_duration(time)
        ),
    };
    format!(
        r#"# Save this as procession.toml, and run{login}:
#   procession consume {log} --subscription {name} --config procession.toml --http URL
# If the service takes batches, add: --http-batch 100 --http-batch-bytes 1000000

# A failed record and the later ones of its key wait here until you redrive them.
on_exhausted = {{ park = {{ beside_source = "{parked}" }} }}
{park_retention}# On Kafka, keeps pauses and limits across restarts. Other sources store those themselves.
controls = {{ beside_source = "{controls}" }}
# On Kafka, keeps a partition running while many of its keys are stuck.
progress_overflow = {{ beside_source = "{progress}" }}

# Retry a failing record for this long before its key is parked. The time does not count while the service is down.
retry_for = "{retry_for}"
circuit_breaker = true
{time_limits}
# With --http, send requests that proxies and CloudEvents SDKs accept.
portable_headers = true
unwrap_events = true
"#
    )
}

/// Without a timeout it sets nothing, because the consumer's defaults repeat no slow call.
fn time_limits(timeout: Option<Duration>) -> String {
    let longer = timeout.unwrap_or_default().saturating_sub(TURN_TIMEOUT);
    let drain = DRAIN_WITHIN.saturating_add(longer);
    let grace_seconds = drain.saturating_add(EXIT_WITHIN).as_secs_f64().ceil();
    let grace = format!(
        "# A shutdown waits for running requests. Allow a grace period of {grace_seconds} s after SIGTERM."
    );
    let Some(timeout) = timeout else { return format!("{grace}\n") };
    let proxy_note = match timeout > DRAIN_WITHIN {
        true => "# The service, and any proxy before it, must allow a request to take this long.\n",
        false => "",
    };
    let [turn_timeout, drain_within] = [timeout, drain].map(format_duration);
    format!(
        r#"# End a request or command that hangs. A request may still run, so the service must check ce-fencingtoken.
{proxy_note}turn_timeout = "{turn_timeout}"
{grace}
drain_within = "{drain_within}"
"#
    )
}
