//! The routes that seek and skip in a running consumer.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use procession_core::{
    Error, ErrorKind, NotMoved, Offset, Partition, PartitionMove, SeekReport, SeekTo,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::consumers::Consumers;
use crate::params::Params;
use crate::refusal::Refusal;

/// Turns are cancelled after this time, so that the answer precedes the timeout of the request.
const DRAIN_WITHIN: Duration = Duration::from_secs(20);
const INBOX_DROPS: &str = "the inbox will drop the replayed records that it has applied; to apply them again, seek with `forget` (--forget)";
const REPLAY_AND_DROP: &str = "`replay` keeps the records that `drop_unfinished` drops; omit one";
const TURN_RUNS: &str = "the record's handler is still running; its key continues when the handler has ended; \
                         restart the member only if it never does";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SeekParams {
    consumer: Option<String>,
    to: String,
    log: Option<String>,
    partition: Option<u32>,
    #[serde(default)]
    forget: bool,
    #[serde(default)]
    replay: bool,
    #[serde(default)]
    drop_unfinished: bool,
    #[serde(default)]
    execute: bool,
}

pub(crate) async fn seek(
    State(consumers): State<Arc<Consumers>>,
    Params(params): Params<SeekParams>,
) -> Result<Json<Value>, Refusal> {
    let handle = consumers.select(params.consumer.as_deref())?;
    let to: SeekTo = params.to.parse().map_err(refusal)?;
    let mut seek = handle.seek(to).drain_within(DRAIN_WITHIN);
    if let Some(log) = params.log {
        seek = seek.log(log);
    }
    if let Some(number) = params.partition {
        seek = seek.partition(Partition::new(number));
    }
    if params.forget {
        seek = seek.forget();
    }
    seek = match (params.replay, params.drop_unfinished) {
        (true, true) => return Err(Refusal::bad_request(REPLAY_AND_DROP.to_owned())),
        (true, false) => seek.replay(),
        (false, true) => seek.drop_unfinished(),
        (false, false) => seek,
    };
    let report = if params.execute { seek.execute().await } else { seek.dry_run().await };
    let mut answer = answer(&report.map_err(refusal)?, params.execute);
    answer["to"] = to.to_string().into();
    Ok(Json(answer))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SkipParams {
    consumer: Option<String>,
    log: Option<String>,
    partition: u32,
    offset: u64,
    #[serde(default)]
    execute: bool,
}

pub(crate) async fn skip(
    State(consumers): State<Arc<Consumers>>,
    Params(params): Params<SkipParams>,
) -> Result<Json<Value>, Refusal> {
    let handle = consumers.select(params.consumer.as_deref())?;
    let (partition, offset) = (Partition::new(params.partition), Offset::new(params.offset));
    let mut skip = handle.skip(partition, offset).drain_within(DRAIN_WITHIN);
    if let Some(log) = params.log {
        skip = skip.log(log);
    }
    let report = if params.execute { skip.execute().await } else { skip.dry_run().await };
    let report = report.map_err(refusal)?;
    let mut answer = answer(&report, params.execute);
    answer["record"] = json!(report.skipped.map(|it| {
        json!({"key": it.stored.key(), "offset": it.stored.offset, "was_finished": it.was_finished})
    }));
    Ok(Json(answer))
}

fn answer(report: &SeekReport, executed: bool) -> Value {
    let notes = [(report.inbox_drops_replay, INBOX_DROPS), (report.skipped_turn_runs, TURN_RUNS)];
    json!({
        "executed": executed,
        "complete": report.is_complete(),
        "partitions": report.partitions.iter().map(row).collect::<Value>(),
        "notes": notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect::<Value>(),
    })
}

fn row(it: &PartitionMove) -> Value {
    let detail = it.not_moved.map(|reason| match &it.detail {
        Some(detail) => format!("{reason} ({detail})"),
        None => reason.to_string(),
    });
    let mut row = json!({
        "log": it.log,
        "partition": it.partition,
        "moved": it.not_moved.is_none(),
        "from": it.from,
        "to": it.to,
        "end": it.end,
        "reason": it.not_moved.map(NotMoved::as_str),
        "detail": detail,
    });
    if it.target > it.to {
        row["target"] = json!(it.target);
    }
    row
}

/// Repeating the request does not help if its target is wrong.
fn refusal(error: Error) -> Refusal {
    match error.kind() {
        ErrorKind::Config | ErrorKind::Trimmed | ErrorKind::NotYetWritten => {
            Refusal::bad_request(error.to_string())
        }
        _ => error.into(),
    }
}
