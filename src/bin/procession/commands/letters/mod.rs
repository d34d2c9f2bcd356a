//! `parked` and `dead`: inspect and change a dead-letter or park log.

mod args;
mod change;
mod inspect;
mod open;
mod sources;

pub(crate) use self::args::{Command, Kind};
use self::args::{Keys, Selection};
use crate::error::CliError;
use crate::output::Output;

pub(crate) async fn run(kind: Kind, command: Command, out: Output) -> Result<(), CliError> {
    let change = match command {
        Command::List { log, tenant, error } => {
            let selection = Selection { keys: tenant.map_or(Keys::All, Keys::Tenant), error };
            return out.print(&inspect::list(kind, &log, &selection, out.is_json()).await?);
        }
        Command::Show { log, group } => {
            return out.print(&inspect::show(kind, &log, &group.into(), out.is_json()).await?);
        }
        Command::Redrive { log, groups, dry_run: true, .. } => {
            let plan = inspect::plan_redrive(kind, &log, &groups.into(), out.is_json()).await?;
            return out.print(&plan);
        }
        Command::Redrive { log, groups, newest: true, .. } => {
            change::redrive_newest(kind, &log, &groups.into()).await?
        }
        Command::Redrive { log, groups, .. } => change::redrive(kind, &log, &groups.into()).await?,
        Command::Discard { log, groups, yes } => {
            change::discard(kind, &log, &groups.into(), yes).await?
        }
        Command::Release { log, group } => change::release(kind, &log, &group.into()).await?,
        Command::Skip { log, place } => change::skip(kind, &log, place).await?,
        Command::Supersede { log, place, new } => {
            change::supersede(kind, &log, place, new.read()?).await?
        }
    };
    out.report(&change, &format!("{}\n", change.message))
}
