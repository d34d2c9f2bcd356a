//! The configuration that `init` prints.

use humantime::format_duration;
use procession_core::production::{DRAIN_WITHIN, RETRY_FOR, Role, TURN_TIMEOUT};

use super::Args;
use crate::output::names::shell_word;

/// It names no server or folder, so that one file serves every environment.
pub(super) fn text(args: &Args) -> String {
    let (log, name) = (shell_word(&args.log.location.to_string()), shell_word(&args.subscription));
    let login = args.log.client.reminder();
    let [parked, controls, progress] =
        [Role::Parked, Role::Controls, Role::Progress].map(|it| it.log_name(&args.subscription));
    let [retry_for, turn_timeout, drain_within] =
        [RETRY_FOR, TURN_TIMEOUT, DRAIN_WITHIN].map(format_duration);
    format!(
        r#"# Save this as procession.toml, and run{login}:
#   procession consume {log} --subscription {name} --config procession.toml --http URL
# If the service takes batches, add: --http-batch 100 --http-batch-bytes 1000000

# A failed record and the later ones of its key wait here until you redrive them.
on_exhausted = {{ park = {{ beside_source = "{parked}" }} }}
# On Kafka, keeps pauses and limits across restarts. Other sources store those themselves.
controls = {{ beside_source = "{controls}" }}
# On Kafka, keeps a partition running while many of its keys are stuck.
progress_overflow = {{ beside_source = "{progress}" }}

# Retry a failing record for this long before its key is parked. The time does not count while the service is down.
retry_for = "{retry_for}"
circuit_breaker = true
# End a request or command that hangs. A request may still run, so the service must check ce-fencingtoken.
turn_timeout = "{turn_timeout}"
# How long a shutdown waits for running requests. Allow 20 s more after SIGTERM.
drain_within = "{drain_within}"

# With --http, send requests that proxies and CloudEvents SDKs accept.
portable_headers = true
unwrap_events = true
"#
    )
}
