//! Cases that once found a fault. They are stored as data, so that a change to the draws does not change them.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// One line of a `regressions.jsonl`.
#[derive(Deserialize, Serialize)]
pub(crate) struct Stored<T> {
    pub(crate) found: String,
    pub(crate) case: T,
}

pub(crate) fn read<T: DeserializeOwned>(lines: &str) -> Vec<Stored<T>> {
    assert!(!lines.is_empty(), "no stored cases");
    lines.lines().map(|line| serde_json::from_str(line).expect("a stored case")).collect()
}

pub(crate) fn line(found: &str, case: &impl Serialize) -> String {
    serde_json::to_string(&Stored { found: found.to_owned(), case }).expect("plain data")
}
