//! Reads the table of limits on stuck keys from docs/limits.md.

use std::sync::LazyLock;

pub(super) static LIMITS: LazyLock<Limits> = LazyLock::new(|| Limits {
    keys: row("Stuck keys with a backlog"),
    single_keys: row("Stuck keys with one record"),
    tenants: row("Stuck tenants"),
    passed_keys: row("Stuck keys with a backlog that healthy keys of their tenant pass"),
    passed_single_keys: row("Stuck keys with one record that healthy keys of their tenant pass"),
    hung_mib: row("Payloads of hung turns, in MiB").per_member,
});

pub(super) struct Limits {
    pub(super) keys: Limit,
    pub(super) single_keys: Limit,
    pub(super) tenants: Limit,
    pub(super) passed_keys: Limit,
    pub(super) passed_single_keys: Limit,
    pub(super) hung_mib: f64,
}

#[derive(Clone, Copy)]
pub(super) struct Limit {
    /// With the default budget.
    pub(super) per_member: f64,
    /// For each partition, without an overflow log.
    pub(super) on_kafka: f64,
}

fn row(name: &str) -> Limit {
    let page = include_str!("../../../docs/limits.md");
    let (_, rest) = page.split_once(&format!("| {name} |")).expect("a row of the table");
    let first_number = |column| {
        let word = rest.split('|').nth(column).and_then(|cell| cell.split_whitespace().next());
        word.map_or(f64::INFINITY, |word| word.replace(',', "").parse().expect("a number"))
    };
    Limit { per_member: first_number(0), on_kafka: first_number(1) }
}
