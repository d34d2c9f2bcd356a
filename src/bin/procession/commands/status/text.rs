//! The text that `status` prints for one subscription.

use procession::admin::newest_errors;
use procession::consumer::Control;
use procession::dead_letter::GroupLetters;

use super::{Isolated, Row};
use crate::commands::admin::failed;
use crate::commands::own_logs::Lookup;
use crate::commands::subscriptions::Member;
use crate::location::Location;
use crate::output::table::{Side, Table};
use crate::output::{names, phrases};

/// How many paused keys and tenants are named.
const PAUSES_SHOWN: usize = 10;

pub(super) fn table(
    log: &Location,
    subscription: Option<&str>,
    members: &[Member],
    controls: &[Control],
    rows: &[Row<'_>],
) -> String {
    let heads = ["PARTITION", "EARLIEST", "END", "COMMITTED", "LAG"];
    let [a, b, c, d, e] = heads.map(|head| (head, Side::Right));
    let mut table = Table::new([a, b, c, d, e, ("", Side::Left)]);
    for row in rows {
        let numbers =
            [Some(row.partition.into()), Some(row.earliest), Some(row.end), row.committed, row.lag];
        let [a, b, c, d, e] =
            numbers.map(|number| number.map_or_else(|| "-".to_owned(), |it| it.to_string()));
        let notes = [(row.is_retired, "retired"), (row.has_parked_groups, "has parked keys")];
        let notes: Vec<_> = notes.into_iter().filter_map(|(is, note)| is.then_some(note)).collect();
        let isolated = |it: &Isolated| format!("{} is isolated at offset {}", it.name, it.cursor);
        let open = row.open_transaction.map(|start| {
            format!("reading waits for an open transaction at offset {start}, until its producer commits or aborts it")
        });
        let tenants = row.isolated_tenants.map(|count| {
            let tenants = phrases::count(count as u64, "isolated tenant");
            format!("{tenants}, which only the application can name; the lag may include finished records")
        });
        let overflow = row.is_overflowed.then(|| {
            "the progress is in an overflow log; the isolated keys are unknown, and the lag may include finished records".to_owned()
        });
        let details = open
            .into_iter()
            .chain(row.deleted.as_ref().map(|it| it.advice.clone()))
            .chain(tenants)
            .chain(overflow)
            .chain(row.isolated.iter().map(isolated));
        table.row([a, b, c, d, e, notes.join(", ")], details.collect());
    }
    let lag: u64 = rows.iter().filter_map(|row| row.lag).sum();
    let deleted = match rows.iter().any(|row| row.deleted.is_some()) {
        true => "; uncommitted records were deleted",
        false => "",
    };
    let title = match subscription {
        Some(name) => format!(
            "subscription {name:?}: lag {lag} in {}{deleted}",
            phrases::count(rows.len() as u64, "partition")
        ),
        None => "no subscription has committed progress".to_owned(),
    };
    let hold = subscription.zip(rows.first().and_then(|row| row.retention_hold));
    let hold = hold
        .map_or_else(String::new, |(name, it)| it.advice(log, name, !members.is_empty()) + "\n");
    let members: Vec<_> = members.iter().map(|member| format!("member: {member}\n")).collect();
    let growth = match rows.iter().any(|row| row.is_growing) {
        true => {
            "the topic has gained partitions; keys that have moved wait for their earlier records\n"
        }
        false => "",
    };
    let rate =
        rows.first().and_then(|row| row.rate).map_or_else(String::new, |rate| format!("{rate}\n"));
    format!(
        "{title}\n{rate}{growth}{hold}{}{}{}",
        pauses(controls),
        members.concat(),
        table.print(None)
    )
}

fn pauses(controls: &[Control]) -> String {
    let name = |control: &Control| match control {
        Control::PauseGroup(key) => Some(names::quoted(Some(key))),
        Control::PauseTenant(tenant) => Some(format!("tenant \"{}\"", names::exact(tenant))),
        _ => None,
    };
    let paused: Vec<_> = controls.iter().filter_map(name).collect();
    match paused.len() {
        0 => String::new(),
        1..=PAUSES_SHOWN => format!("paused: {}\n", paused.join(", ")),
        all => format!(
            "paused: {} and {} more\n",
            paused[..PAUSES_SHOWN].join(", "),
            all - PAUSES_SHOWN
        ),
    }
}

/// The errors of a subscription's letters, or how to see them. `is_named` says that `--park` was given.
pub(super) fn errors(
    letters: Lookup<Vec<&GroupLetters>>,
    is_named: bool,
    rows: &[Row<'_>],
) -> String {
    match letters {
        Lookup::Found(letters) if !letters.is_empty() => {
            let total = letters.len() as u64;
            format!("\n{}", failed::errors(&newest_errors(letters), total))
        }
        _ if !rows.iter().any(|row| row.has_parked_groups) => String::new(),
        Lookup::Unreadable => "its park log cannot be read\n".to_owned(),
        _ if is_named => "its parked keys are not in the logs that --park names\n".to_owned(),
        _ => "to see the errors of the parked keys, add --park and their log\n".to_owned(),
    }
}
