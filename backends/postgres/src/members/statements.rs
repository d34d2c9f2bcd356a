//! The statements of the heartbeat. A round takes one round trip and one commit, because a lease must last for two.
//!
//! Their values are in the text, and consist only of numbers, booleans and hexadecimal digits.

use std::collections::BTreeSet;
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

/// The statements of one transaction.
///
/// A row of the result has a member, the history, and two more columns. From the beat, these are the member's
/// subscription and its heartbeat. From a renewal, they are `NULL` and the id of the member that has renewed.
pub(super) struct Round<'a> {
    heartbeat: i64,
    sql: String,
    /// The subscriptions whose members the beat returns.
    beaten: BTreeSet<&'a str>,
}

impl<'a> Round<'a> {
    pub(super) const fn new(heartbeat: i64) -> Self {
        Self { heartbeat, sql: String::new(), beaten: BTreeSet::new() }
    }

    pub(super) fn renew(&mut self, renewal: &Renewal) {
        let Renewal { subscription, member, wanted, author, sequence } = renewal;
        let (id, listed) = (member.id.cast_signed(), || member.partitions.iter().chain(wanted));
        let arguments = [
            bytes(subscription),
            id.to_string(),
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
            self.heartbeat.to_string(),
        ];
        _ = write!(
            self.sql,
            "SELECT id, name, process, is_leaving, left_ms, logs::TEXT[], counts, held_logs::TEXT[], held_partitions,
                origin, started_us, NULL::BYTEA, '{id}'::BIGINT
            FROM procession_log_renew_with({}), procession_log_here();",
            arguments.join(", ")
        );
    }

    /// Returns no row.
    pub(super) fn leave(&mut self, subscription: &str, member: u64) {
        let (subscription, member) = (bytes(subscription), member.cast_signed());
        _ = write!(
            self.sql,
            "SELECT FROM procession_log_leave({subscription}, {member}) OFFSET 1;"
        );
    }

    pub(super) fn beat_for(&mut self, subscription: &'a str) {
        self.beaten.insert(subscription);
    }

    /// The beat is last, so that its members see what the others have changed.
    pub(super) fn finish(mut self, gap_max: Duration) -> Statement {
        if !self.beaten.is_empty() {
            _ = write!(
                self.sql,
                "SELECT (member).id, (member).name, (member).process, (member).is_leaving, (member).left_ms,
                    (member).logs::TEXT[], (member).counts, (member).held_logs::TEXT[], (member).held_partitions,
                    origin, started_us, subscription, heartbeat
                FROM procession_log_beat({}, {}, ARRAY[{}]), procession_log_here()",
                self.heartbeat,
                signed(gap_max.as_millis()),
                Vec::from_iter(self.beaten.into_iter().map(bytes)).join(", ")
            );
        }
        Statement::unprepared(&self.sql)
    }
}

/// A constant of type BYTEA. With `E`, the backslash does not depend on `standard_conforming_strings`.
fn bytes(name: &str) -> String {
    format!(r"E'\\x{}'::BYTEA", const_hex::encode(name))
}

/// A constant that takes the type of its parameter.
fn array(items: impl Iterator<Item = impl Display>) -> String {
    format!("'{{{}}}'", Vec::from_iter(items.map(|item| item.to_string())).join(","))
}
