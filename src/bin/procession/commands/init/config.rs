//! The configuration that `init` prints.

use serde_json::Value;

use super::Args;
use super::report::{Entry, Role};
use crate::output::names::shell_word;

const SETTINGS: &str = r#"
# Retry a failing record for this long before its key is parked. The time does not count while the service is down.
retry_for = "10m"
circuit_breaker = true
# End a request or command that hangs. A request may still run, so the service must check ce-fencingtoken.
turn_timeout = "25s"
# How long a shutdown waits for running requests. Allow 20 s more after SIGTERM.
drain_within = "30s"

# With --http, send requests that proxies and CloudEvents SDKs accept.
portable_headers = true
unwrap_events = true
"#;

pub(super) fn text(args: &Args, logs: &[Entry]) -> String {
    let (log, name) = (shell_word(&args.log.location.to_string()), shell_word(&args.subscription));
    let login = args.log.client.reminder();
    let logs: String = logs.iter().map(setting).collect();
    format!(
        "# Save this as procession.toml, and run{login}:\n\
         #   procession consume {log} --subscription {name} --config procession.toml --http URL\n\
         # If the service takes batches, add: --http-batch 100 --http-batch-bytes 1000000\n\
         \n{logs}{SETTINGS}"
    )
}

fn setting(entry: &Entry) -> String {
    // A JSON string is valid in TOML.
    let log = Value::from(entry.log.as_str());
    match entry.role {
        Role::Parked => format!(
            "# A failed record and the later ones of its key wait here until you redrive them.\non_exhausted = {{ \
             park = {log} }}\n"
        ),
        Role::Controls => format!("# Keeps pauses and limits across restarts.\ncontrols = {log}\n"),
        Role::Progress => format!(
            "# Keeps a partition running while many of its keys are stuck.\nprogress_overflow = {log}\n"
        ),
    }
}
