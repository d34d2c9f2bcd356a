//! Tables of the keys that have dead letters, and of their errors.

use serde_json::Value;

use super::answer::{age, items, key_name, text};
use crate::output::phrases::count;
use crate::output::table::Side::{Left, Right};
use crate::output::table::Table;

/// The keys of an answer of `/api/dead-letters`.
pub(super) fn keys(listed: &Value) -> String {
    let groups = items(&listed["groups"]);
    if groups.is_empty() {
        return String::new();
    }
    let [a, b, c, d] = ["PARTITION", "OFFSET", "RECORDS", "AGE"].map(|head| (head, Right));
    let mut table = Table::new([("FAILED KEY", Left), a, b, c, d, ("KIND", Left)]);
    for it in groups {
        let [partition, offset, records, kind, error] =
            ["partition", "offset", "dead_letters", "kind", "last_error"]
                .map(|field| text(&it[field]));
        let kind = match (it["source_replaced"] == true, it["redrive_requested"] == true) {
            (true, _) => kind + ", source replaced",
            (false, true) => kind + ", redriving",
            (false, false) => kind,
        };
        table.row(
            [key_name(&it["key"]), partition, offset, records, age(&it["age"]), kind],
            vec![format!("last error: {error}")],
        );
    }
    let more = listed["total"].as_u64().unwrap_or_default().saturating_sub(groups.len() as u64);
    let more = (more > 0).then(|| format!("and {}\n", count(more, "more key")));
    table.print(None) + &more.unwrap_or_default()
}

/// The newest `errors` of `total` keys.
pub(crate) fn errors(errors: &Value, total: u64) -> String {
    if items(errors).is_empty() {
        return String::new();
    }
    let [a, b, c] = ["KEYS", "RECORDS", "AGE"].map(|head| (head, Right));
    let mut table = Table::new([a, b, ("NEWEST KEY", Left), c, ("ERROR", Left)]);
    for it in items(errors) {
        let [keys, records, error] =
            ["groups", "dead_letters", "error"].map(|name| text(&it[name]));
        table.row([keys, records, key_name(&it["key"]), age(&it["age"]), error], Vec::new());
    }
    let shown = items(errors).iter().filter_map(|it| it["groups"].as_u64());
    let more = shown.fold(total, u64::saturating_sub);
    let more = (more > 0).then(|| format!("and {} with other errors\n", count(more, "key")));
    table.print(None) + &more.unwrap_or_default()
}
