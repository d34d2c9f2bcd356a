//! The statements of the heartbeat. Each takes one round trip, because a lease must last for two renewals.
//!
//! Their values are in the text, and consist only of numbers, booleans and hexadecimal digits.

use std::fmt::{Display, Write};
use std::time::Duration;

use procession_core::{Leaseholder, LogUuid, Partition};

use super::rows::text;
use crate::db::{Statement, signed};

/// A member's own renewal.
pub(super) struct Renewal {
    pub(super) subscription: String,
    pub(super) member: Leaseholder,
    pub(super) wanted: Vec<(LogUuid, Partition)>,
    pub(super) author: i64,
    pub(super) sequence: i64,
}

/// Returns the members, each with the history.
pub(super) fn renew(renewal: &Renewal, heartbeat: i64) -> Statement {
    let Renewal { subscription, member, wanted, author, sequence } = renewal;
    let listed = || member.partitions.iter().chain(wanted);
    let arguments = [
        bytes(subscription),
        member.id.cast_signed().to_string(),
        author.to_string(),
        sequence.to_string(),
        signed(member.lease.as_millis()).to_string(),
        bytes(&member.name),
        member.process.to_string(),
        member.is_leaving.to_string(),
        array(member.logs.iter().map(|(log, _)| text(*log))),
        array(member.logs.iter().map(|(_, count)| count.get().cast_signed())),
        array(listed().map(|(log, _)| text(*log))),
        array(listed().map(|(_, partition)| partition.get().cast_signed())),
        array((0..listed().count()).map(|at| at >= member.partitions.len())),
        heartbeat.to_string(),
    ];
    Statement::unprepared(&format!(
        "SELECT id, name, process, is_leaving, left_ms, logs::TEXT[], counts, held_logs::TEXT[], held_partitions,
            origin, started_us
        FROM procession_log_renew_with({}), procession_log_here()",
        arguments.join(", ")
    ))
}

/// Returns the members, each with the history, its subscription and its heartbeat.
pub(super) fn beat<'a>(
    heartbeat: i64,
    gap_max: Duration,
    subscriptions: impl IntoIterator<Item = &'a str>,
) -> Statement {
    Statement::unprepared(&format!(
        "SELECT (member).id, (member).name, (member).process, (member).is_leaving, (member).left_ms,
            (member).logs::TEXT[], (member).counts, (member).held_logs::TEXT[], (member).held_partitions,
            origin, started_us, subscription, heartbeat
        FROM procession_log_beat({heartbeat}, {}, ARRAY[{}]), procession_log_here()",
        signed(gap_max.as_millis()),
        Vec::from_iter(subscriptions.into_iter().map(bytes)).join(", ")
    ))
}

pub(super) fn leave(subscription: &str, member: u64) -> Statement {
    let (subscription, member) = (bytes(subscription), member.cast_signed());
    Statement::unprepared(&format!("SELECT procession_log_leave({subscription}, {member})"))
}

/// A constant of type BYTEA. With `E`, the backslash does not depend on `standard_conforming_strings`.
fn bytes(name: &str) -> String {
    let mut digits = String::with_capacity(2 * name.len());
    for byte in name.bytes() {
        _ = write!(digits, "{byte:02x}");
    }
    format!(r"E'\\x{digits}'::BYTEA")
}

/// A constant that takes the type of its parameter.
fn array(items: impl Iterator<Item = impl Display>) -> String {
    format!("'{{{}}}'", Vec::from_iter(items.map(|item| item.to_string())).join(","))
}
