//! Finds the dead letters of one subscription.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::SystemTime;

use axum::http::StatusCode;
use procession_core::{
    GroupKey, GroupLetters, Handle, HealthProblem, Letters, Timestamp, without_ids,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::refusal::Refusal;

const ERRORS_MAX: usize = 5;

/// The groups with unfinished dead letters, each with its log.
pub(crate) async fn list(handle: &Handle) -> Result<Vec<(Letters, GroupLetters)>, Refusal> {
    list_with_error(handle, None).await
}

/// The same, or only the groups whose error contains a text.
pub(crate) async fn list_with_error(
    handle: &Handle,
    text: Option<&str>,
) -> Result<Vec<(Letters, GroupLetters)>, Refusal> {
    let logs = handle.letters();
    require_running(handle)?;
    let mut groups = Vec::new();
    for log in logs {
        let view = text.map_or_else(|| log.clone(), |text| log.with_error(text));
        let entries = view.list().await.map_err(Refusal::of_control)?.into_iter();
        groups.extend(entries.map(|entry| (log.clone(), entry)));
    }
    Ok(groups)
}

/// The unfinished dead letters of a tenant.
#[derive(Debug, Serialize)]
pub(crate) struct Totals {
    name: GroupKey,
    groups: usize,
    dead_letters: u64,
    /// How many of the dead letters belong to keys whose redrive is requested.
    redriving: u64,
    /// Of the key that failed last.
    last_error: Value,
}

/// The tenants with the most keys first.
pub(crate) fn by_tenant(all: &[(Letters, GroupLetters)]) -> Vec<Totals> {
    let mut entries = Vec::from_iter(all.iter().map(|(_, entry)| entry));
    entries.sort_by_key(|it| (it.tenant.as_ref().map(GroupKey::as_bytes), Reverse(it.head.at)));
    let sum_up = |own: &[&GroupLetters]| {
        Some(Totals {
            name: own[0].tenant.clone()?,
            groups: own.len(),
            dead_letters: own.iter().map(|it| it.letters).sum(),
            redriving: own.iter().filter(|it| it.ordered).map(|it| it.letters).sum(),
            last_error: json!(own[0].head.error),
        })
    };
    let mut totals =
        Vec::from_iter(entries.chunk_by(|a, b| a.tenant == b.tenant).filter_map(sum_up));
    totals.sort_by_key(|it| Reverse((it.groups, it.dead_letters)));
    totals
}

/// The five errors that occurred last, newest first, each with its totals and its newest key. Errors that differ only
/// in ids count as one. It is public for the CLI, and is not stable.
#[must_use]
pub fn newest_errors(mut entries: Vec<&GroupLetters>) -> Value {
    entries.sort_by_key(|it| Reverse((it.head.at, it.first)));
    let (mut order, mut by_error) = (Vec::new(), HashMap::<_, Vec<_>>::new());
    for entry in entries {
        let Some(error) = entry.head.error.as_deref() else { continue };
        let words: Vec<_> = without_ids(error).collect();
        if order.len() < ERRORS_MAX && !by_error.contains_key(&words) {
            order.push(words.clone());
            by_error.insert(words, vec![entry]);
        } else if let Some(own) = by_error.get_mut(&words) {
            own.push(entry);
        }
    }
    let now = Timestamp::from(SystemTime::now());
    let sum_up = |words: &Vec<&str>| {
        let own = &by_error[words];
        json!({
            "error": own[0].head.error,
            "groups": own.len(),
            "dead_letters": own.iter().map(|it| it.letters).sum::<u64>(),
            "key": own[0].group,
            "age": age(own[0], now),
        })
    };
    order.iter().map(sum_up).collect()
}

/// The seconds since the group's first letter was written.
pub(crate) fn age(entry: &GroupLetters, now: Timestamp) -> f64 {
    now.as_millis().saturating_sub(entry.head.at.as_millis()).max(0) as f64 / 1000.0
}

pub(crate) async fn of_tenant(handle: &Handle, name: &GroupKey) -> Result<Option<Totals>, Refusal> {
    Ok(by_tenant(&list(handle).await?).into_iter().find(|it| it.name == *name))
}

/// The handle of a stopped consumer ignores actions and has no logs, which must not look like success.
pub(crate) fn require_running(handle: &Handle) -> Result<(), Refusal> {
    if handle.health().problems.iter().any(|it| matches!(it, HealthProblem::Stopped { .. })) {
        let message = "the consumer has stopped; restart it, or use the CLI";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message));
    }
    Ok(())
}
