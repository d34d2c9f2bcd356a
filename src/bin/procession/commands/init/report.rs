//! What `init` has done and found.

use procession::Log;
use serde::Serialize;

use crate::commands::letters::holds_letters;
use crate::error::CliError;
use crate::location::Location;
use crate::output::info;

/// The result of `init`, as `--json` prints it.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) config: String,
    pub(super) logs: Vec<Entry>,
    pub(super) problems: Vec<String>,
    /// Shell commands that fix problems.
    pub(super) commands: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Entry {
    pub(super) role: Role,
    /// The log's location, without a password.
    pub(super) log: String,
    created: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(not(feature = "kafka"), expect(dead_code, reason = "only Kafka needs all three"))]
pub(super) enum Role {
    Parked,
    Controls,
    Progress,
}

impl Role {
    pub(super) const fn suffix(self) -> &'static str {
        match self {
            Self::Parked => "parked",
            Self::Controls => "controls",
            Self::Progress => "progress",
        }
    }
}

impl Report {
    pub(super) fn add(&mut self, role: Role, log: &Location, created: bool) {
        if created {
            info(&format!("created {log}"));
        }
        self.logs.push(Entry { role, log: log.to_string(), created });
    }

    /// Checks that an existing log with the park log's name holds letters, and not other records.
    pub(super) async fn check_content(&mut self, at: &Location, log: &impl Log) {
        match holds_letters(log).await {
            Ok(true) => {}
            Ok(false) => self
                .problems
                .push(format!("{at} is a log of other records; name a new log in `on_exhausted`")),
            Err(error) => self.problems.push(error.to_string()),
        }
    }

    pub(super) fn result(&self) -> Result<(), CliError> {
        if self.problems.is_empty() {
            return Ok(());
        }
        let mut lines = vec!["the subscription is not ready:".to_owned()];
        lines.extend(self.problems.iter().map(|it| format!("  {it}")));
        if !self.commands.is_empty() {
            lines.push("Have an administrator run these with their own login, and then repeat this command:".to_owned());
            lines.extend(self.commands.iter().cloned());
        }
        Err(lines.join("\n").into())
    }
}

pub(super) fn name_is_taken(log: &Location) -> CliError {
    format!("the source {log} has the name of a log that the subscription needs; choose another --subscription").into()
}
