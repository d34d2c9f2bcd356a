//! Runs the commands.

mod change;
mod inspect;
mod open;

use crate::args::{Command, Kind};

/// Returns the text for standard output, or an error message.
pub(crate) async fn run(kind: Kind, command: Command) -> Result<String, String> {
    match command {
        Command::List { log, json } => inspect::list(kind, &log.dir, json).await,
        Command::Show { log, group, json } => {
            inspect::show(kind, &log.dir, &group.into(), json).await
        }
        Command::Redrive { log, groups } => change::redrive(kind, &log.dir, &groups.into()).await,
        Command::Discard { log, groups, yes } => {
            change::discard(kind, &log.dir, &groups.into(), yes).await
        }
        Command::Release { log, group } => change::release(kind, &log.dir, &group.into()).await,
        Command::Skip { log, place } => change::skip(kind, &log.dir, place).await,
        Command::Supersede { log, place, new } => {
            change::supersede(kind, &log.dir, place, new.read()?).await
        }
    }
}
