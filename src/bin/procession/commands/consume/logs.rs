//! Opens and closes the logs of a consumer: its source, and those that its settings name.

use procession::{AnyLog, Error, Policy};

use super::config::PolicyName;
use crate::commands::letters;
use crate::error::CliError;
use crate::location::{IfMissing, Location, LogArgs, open_for_writing};

pub(super) struct Logs<'a> {
    args: &'a LogArgs,
    source: AnyLog,
    others: Vec<(Location, AnyLog)>,
}

impl<'a> Logs<'a> {
    pub(super) async fn open(args: &'a LogArgs) -> Result<Self, CliError> {
        let if_locked =
            "Stop that process first, or read with `procession cat`, which needs no lock.";
        let source = args.write(IfMissing::Fail, if_locked).await?;
        Ok(Self { args, source, others: Vec::new() })
    }

    pub(super) const fn source(&self) -> &AnyLog {
        &self.source
    }

    /// `setting` is the flag or key that names the policy.
    pub(super) async fn policy(
        &mut self,
        name: &PolicyName,
        setting: &str,
    ) -> Result<Policy, CliError> {
        let (location, verb, policy): (_, _, fn(AnyLog) -> Policy) = match name {
            PolicyName::Stop => return Ok(Policy::Stop),
            PolicyName::Block => return Ok(Policy::Block),
            PolicyName::Skip => return Ok(Policy::Skip),
            PolicyName::Park(location) => (location, "park", Policy::park),
            PolicyName::Cascade(location) => (location, "cascade", Policy::cascade),
            PolicyName::DeadLetter(location) => {
                (location, "store dead letters", Policy::dead_letter)
            }
        };
        if *location != self.args.location {
            let log = self.other(location, setting).await?;
            if letters::holds_letters(&log).await? {
                return Ok(policy(log));
            }
        }
        Err(format!(
            "cannot {verb} in {location}: it is a log of other records; pass a new log to {setting}"
        )
        .into())
    }

    /// Creates the log if it is missing, unless it is a topic.
    pub(super) async fn other(
        &mut self,
        location: &Location,
        setting: &str,
    ) -> Result<AnyLog, CliError> {
        if *location == self.args.location {
            return Ok(self.source.clone());
        }
        if let Some((_, log)) = self.others.iter().find(|(open, _)| open == location) {
            return Ok(log.clone());
        }
        let if_locked = format!("Stop that process first, or pass another log to {setting}.");
        let log =
            open_for_writing(location, &self.args.client, IfMissing::Create(None), &if_locked)
                .await?;
        self.others.push((location.clone(), log.clone()));
        Ok(log)
    }

    pub(super) async fn close(self) -> Result<(), Error> {
        let mut closed = self.source.close().await;
        for (_, log) in self.others {
            closed = closed.and(log.close().await);
        }
        closed
    }
}
