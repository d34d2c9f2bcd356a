//! The routes that change a consumer or its dead letters. Each is safe to repeat.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use procession_core::{Error, ErrorKind, GroupKey, GroupLetters, Handle, Letters, PartitionStatus};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::letters::{self, require_running};
use crate::consumers::Consumers;
use crate::params::{Params, optional_bytes, optional_key, required_key};
use crate::peers::{Forwarded, Kind, SharedPauses, Stamp, Target};
use crate::refusal::Refusal;

type Answer = Result<Json<Value>, Refusal>;

const COMMANDS_IN_FLIGHT: usize = 256;

/// Selects a key, a tenant, a partition or, with none of them, the whole consumer.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PauseParams {
    consumer: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
    tenant: Option<String>,
    tenant_hex: Option<String>,
    partition: Option<u32>,
    log: Option<String>,
}

pub(crate) async fn pause(
    State(consumers): State<Arc<Consumers>>,
    Extension(shared): Extension<Arc<SharedPauses>>,
    forwarded: Option<Extension<Forwarded>>,
    Params(params): Params<PauseParams>,
) -> Answer {
    set_paused(&consumers, &shared, forwarded.as_deref(), &params, true).await
}

pub(crate) async fn resume(
    State(consumers): State<Arc<Consumers>>,
    Extension(shared): Extension<Arc<SharedPauses>>,
    forwarded: Option<Extension<Forwarded>>,
    Params(params): Params<PauseParams>,
) -> Answer {
    set_paused(&consumers, &shared, forwarded.as_deref(), &params, false).await
}

async fn set_paused(
    consumers: &Consumers,
    shared: &SharedPauses,
    forwarded: Option<&Forwarded>,
    params: &PauseParams,
    paused: bool,
) -> Answer {
    let handle = consumers.select(params.consumer.as_deref())?;
    let target = pause_target(handle, params).await?;
    let apply = || match (&target, paused) {
        (PauseTarget::Consumer, true) => Ok(handle.pause()),
        (PauseTarget::Consumer, false) => Ok(handle.resume()),
        (PauseTarget::Partition(it), true) if it.draining && forwarded.is_some() => {
            let message = "the partition is moving to another member; repeat the request";
            Err(Refusal::new(StatusCode::CONFLICT, message))
        }
        (PauseTarget::Partition(it), true) => Ok(handle.pause_partition(it.partition)),
        (PauseTarget::Partition(it), false) => Ok(handle.resume_partition(it.partition)),
        (PauseTarget::Named(kind, name), _) => {
            kind.set_paused(handle, name.clone(), paused).map_err(tenant_refusal)
        }
    };
    let changed = match (&target, forwarded.and_then(|it| it.version)) {
        (PauseTarget::Named(kind, name), Some(version)) => {
            let consumer = params.consumer.as_deref().unwrap_or_else(|| handle.subscription());
            let (consumer, name) = (consumer.to_owned(), name.as_bytes().to_vec());
            shared.set(&Target { consumer, kind: *kind, name }, Stamp { version, paused }, apply)?
        }
        _ => apply()?,
    };
    Ok(Json(json!({"changed": changed})))
}

enum PauseTarget {
    Consumer,
    Partition(Box<PartitionStatus>),
    Named(Kind, GroupKey),
}

/// Repeating the request does not help if the consumer has no tenants.
fn tenant_refusal(error: Error) -> Refusal {
    match error.kind() {
        ErrorKind::Config => Refusal::bad_request(error.to_string()),
        _ => error.into(),
    }
}

async fn pause_target(handle: &Handle, params: &PauseParams) -> Result<PauseTarget, Refusal> {
    require_running(handle)?;
    let key = optional_key(params.key.as_deref(), params.key_hex.as_deref())?;
    let tenant = optional_bytes("tenant", params.tenant.as_deref(), params.tenant_hex.as_deref())?;
    match (key, tenant, params.partition, params.log.as_deref()) {
        (None, None, None, None) => Ok(PauseTarget::Consumer),
        (Some(key), None, None, None) => Ok(PauseTarget::Named(Kind::Key, key)),
        (None, Some(name), None, None) => Ok(PauseTarget::Named(Kind::Tenant, name)),
        (None, None, Some(number), log) => {
            owned_partition(handle, number, log).await.map(PauseTarget::Partition)
        }
        _ => Err(Refusal::bad_request(
            "set either a key, a tenant, or `partition` with an optional `log`",
        )),
    }
}

async fn owned_partition(
    handle: &Handle,
    number: u32,
    log: Option<&str>,
) -> Result<Box<PartitionStatus>, Refusal> {
    let mut owned = handle.status().await.partitions;
    owned.retain(|it| it.partition.number() == number && log.is_none_or(|log| it.log == log));
    match &owned[..] {
        [only] => Ok(Box::new(only.clone())),
        [] => Err(Refusal::new(
            StatusCode::NOT_FOUND,
            format!(
                "this member does not own partition {number}; /api/subscription lists the owners"
            ),
        )),
        _ => {
            Err(Refusal::bad_request(format!("several logs have a partition {number}; set `log`")))
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReleaseParams {
    consumer: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
    /// Accepts that newer records overtake the parked or cascaded ones.
    #[serde(default)]
    reorder: bool,
}

/// Retries a blocked group, or lets the newer records of a parked or cascading one run.
pub(crate) async fn release(
    State(consumers): State<Arc<Consumers>>,
    forwarded: Option<Extension<Forwarded>>,
    Params(params): Params<ReleaseParams>,
) -> Answer {
    let handle = consumers.select(params.consumer.as_deref())?;
    let key = required_key(params.key.as_deref(), params.key_hex.as_deref())?;
    let changed = handle.retry_blocked(key.clone());
    // The replica that forwards the request has looked at the dead letters.
    if changed || forwarded.is_some() {
        return Ok(Json(json!({"changed": changed})));
    }
    let mut held = letters::list(handle).await?;
    held.retain(|(_, it)| it.kind.holds() && it.group.as_ref() == Some(&key));
    if !held.is_empty() && !params.reorder {
        let message = "the key is parked or cascading, so a release would run its newer records \
                       first; redrive it, or set `reorder=true`";
        return Err(Refusal::new(StatusCode::CONFLICT, message));
    }
    for (log, entry) in &held {
        log.release(entry).await?;
    }
    Ok(Json(json!({"changed": !held.is_empty()})))
}

/// Selects the dead letters of a key, of the records without a key, or of all groups.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LettersParams {
    consumer: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
    #[serde(default)]
    keyless: bool,
    #[serde(default)]
    all: bool,
    partition: Option<u32>,
}

pub(crate) async fn redrive(
    State(consumers): State<Arc<Consumers>>,
    Params(params): Params<LettersParams>,
) -> Answer {
    let selected = select_letters(&consumers, &params).await?;
    command_each(selected, |log, entry| async move { log.redrive(&entry).await }).await
}

pub(crate) async fn discard(
    State(consumers): State<Arc<Consumers>>,
    Params(params): Params<LettersParams>,
) -> Answer {
    let selected = select_letters(&consumers, &params).await?;
    command_each(selected, |log, entry| async move { log.discard(&entry).await }).await
}

/// Writes many commands at once, so that they share a sync or a round trip.
async fn command_each<F>(
    selected: Vec<(Letters, GroupLetters)>,
    command: fn(Letters, GroupLetters) -> F,
) -> Answer
where
    F: Future<Output = Result<u64, Error>> + Send + 'static,
{
    let mut count = 0;
    for chunk in selected.chunks(COMMANDS_IN_FLIGHT) {
        let writes: JoinSet<_> =
            chunk.iter().cloned().map(|(log, entry)| command(log, entry)).collect();
        count += writes.join_all().await.into_iter().sum::<Result<u64, _>>()?;
    }
    Ok(Json(json!({"groups": selected.len(), "dead_letters": count})))
}

async fn select_letters(
    consumers: &Consumers,
    params: &LettersParams,
) -> Result<Vec<(Letters, GroupLetters)>, Refusal> {
    let handle = consumers.select(params.consumer.as_deref())?;
    let key = optional_key(params.key.as_deref(), params.key_hex.as_deref())?;
    if [key.is_some(), params.keyless, params.all].into_iter().filter(|set| *set).count() != 1 {
        let message = "set one of `key`, `key_hex`, `keyless=true` and `all=true`";
        return Err(Refusal::bad_request(message));
    }
    let mut groups = letters::list(handle).await?;
    groups.retain(|(_, it)| {
        (params.all || it.group == key)
            && params.partition.is_none_or(|number| it.origin.partition.get() == number)
    });
    if groups.is_empty() && !params.all {
        let message =
            "the key has no unfinished dead letters; /api/dead-letters lists those that do";
        return Err(Refusal::new(StatusCode::NOT_FOUND, message));
    }
    Ok(groups)
}
