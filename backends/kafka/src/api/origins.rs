//! Keeps dead letters valid when their source topic gains an id.
//!
//! A dead letter names its source by a [`LogUuid`], which includes the topic id. Some brokers give ids to existing
//! topics when they are upgraded. Reads therefore replace an identity without an id by the topic's current one.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use procession_core::{Error, Headers, LETTER_HEADER, LogUuid, Record, Stored};

use super::topic_state::TopicState;
use crate::cluster::{identify, log_uuid, without_id};
use crate::support::errors::{error, from_code};
use crate::support::{lock, spawn_blocking};

const OPERATION: &str = "look up the source topic of a dead letter";

/// Updates the origins of the dead letters and control records among `records`.
pub(super) async fn update(
    state: &Arc<TopicState>,
    cluster: &str,
    records: &mut [Stored],
) -> Result<(), Error> {
    for stored in records {
        let Some((at, former)) = origin_without_id(stored.headers()) else { continue };
        let known = lock(&state.origins).get(&former).copied();
        let current = if let Some(current) = known {
            current
        } else {
            let (state, cluster) = (Arc::clone(state), cluster.to_owned());
            spawn_blocking(OPERATION, move || look_up(&state, &cluster, former)).await?
        };
        let record = &stored.record;
        let mut headers = record.headers().encoded().to_vec();
        headers[at].copy_from_slice(current.to_string().as_bytes());
        let (key, payload) = (record.key().cloned(), record.payload().cloned());
        stored.record =
            Record::from_parts(key, payload, Headers::decode(headers.into())?, record.timestamp());
    }
    Ok(())
}

/// The origin of a dead letter if it has no topic id, and its position in the encoded headers.
fn origin_without_id(headers: &Headers) -> Option<(Range<usize>, LogUuid)> {
    let (_, fields) = str::from_utf8(headers.get(LETTER_HEADER)?).ok()?.split_once(" log=")?;
    let digits = fields.get(..32)?;
    let origin = LogUuid::from_u128(u128::from_str_radix(digits, 16).ok()?);
    let start = digits.as_ptr().addr() - headers.encoded().as_ptr().addr();
    (origin == without_id(origin)).then_some((start..start + digits.len(), origin))
}

/// Finds the topic by the hash of its name, and remembers the result. Blocks.
fn look_up(state: &TopicState, cluster: &str, former: LogUuid) -> Result<LogUuid, Error> {
    let (client, within) = (&state.metadata_client, state.options.connect_within);
    let metadata = client.client().fetch_metadata(None, within);
    let topics = metadata.map_err(|cause| error(OPERATION, cause))?.topics;
    let mut current = former;
    if let Some((name, _)) = topics.iter().find(|(name, _)| log_uuid(cluster, name, None) == former)
    {
        let ids = identify(client, &[name], Instant::now() + within);
        current = log_uuid(cluster, name, ids.map_err(|code| from_code(OPERATION, code))?[0]);
    }
    lock(&state.origins).insert(former, current);
    Ok(current)
}
