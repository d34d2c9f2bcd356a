//! Names the waiting tenants in a bounded number of series.

use std::collections::{BTreeMap, HashSet};

use crate::consumer::report::Status;
use crate::executor::TenantState;
use crate::failure::truncate;
use crate::types::GroupKey;

/// A series cannot be removed from a recorder, so a member names only this many tenants while it runs.
const NAMES_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 128;
/// Stands for the tenants that have no series of their own.
const OTHERS: &str = "(others)";

/// The labels of a tenant and its state.
type Series = (String, &'static str);

#[derive(Default)]
pub(super) struct WaitingTenants {
    named: HashSet<String>,
    /// The series that were above zero at the last publication.
    published: Vec<Series>,
}

impl WaitingTenants {
    /// The values to set. A series gets one zero when its wait ends, so that a recorder may expire it.
    pub(super) fn changes(&mut self, status: &Status) -> BTreeMap<Series, usize> {
        let mut counts: BTreeMap<_, _> = self.published.drain(..).map(|it| (it, 0)).collect();
        for tenant in &status.tenants {
            let state = match tenant.state {
                TenantState::Paused => "paused",
                TenantState::CircuitOpen => "circuit_open",
                _ if tenant.postponed_for.is_some() => "postponed",
                _ => continue,
            };
            *counts.entry((self.label(&tenant.name), state)).or_default() += 1;
        }
        let all = status.tenant_counts;
        for (state, total) in [("paused", all.paused), ("circuit_open", all.circuit_open)] {
            let listed: usize = counts.iter().filter(|(it, _)| it.1 == state).map(|it| it.1).sum();
            if total > listed {
                *counts.entry((OTHERS.to_owned(), state)).or_default() += total - listed;
            }
        }
        self.published
            .extend(counts.iter().filter(|(_, count)| **count > 0).map(|it| it.0.clone()));
        counts
    }

    fn label(&mut self, tenant: &GroupKey) -> String {
        let name = truncate(&tenant.to_string(), NAME_BYTES_MAX).to_owned();
        if self.named.len() < NAMES_MAX {
            self.named.insert(name.clone());
        }
        if self.named.contains(&name) { name } else { OTHERS.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::{TenantCounts, TenantLimits, TenantStatus};

    /// One of three paused tenants is listed.
    fn status(name: &str) -> Status {
        let tenant = TenantStatus {
            name: name.to_owned().into(),
            state: TenantState::Paused,
            groups: 1,
            running: 0,
            isolated: 0,
            limits: TenantLimits::new(),
            circuit_error: None,
            postponed_for: None,
        };
        let tenant_counts = TenantCounts { paused: 3, ..TenantCounts::default() };
        Status { tenants: vec![tenant], tenant_counts, ..Status::default() }
    }

    #[test]
    fn names_are_bounded_and_an_ended_wait_is_reset_once() {
        let mut waiting = WaitingTenants::default();
        let mut publish = |status: &Status| {
            let changes = waiting.changes(status).into_iter();
            changes.map(|((name, _), count)| format!("{name}={count}")).collect::<Vec<_>>()
        };
        assert_eq!(publish(&status("a")), ["(others)=2", "a=1"]);
        assert_eq!(publish(&status("b")), ["(others)=2", "a=0", "b=1"]);
        (0..NAMES_MAX).for_each(|number| _ = publish(&status(&number.to_string())));
        assert_eq!(publish(&status("c")), ["(others)=3"]);
        assert_eq!(publish(&status("a")), ["(others)=2", "a=1"]);
        assert_eq!(publish(&Status::default()), ["(others)=0", "a=0"]);
        assert!(publish(&Status::default()).is_empty());
    }
}
