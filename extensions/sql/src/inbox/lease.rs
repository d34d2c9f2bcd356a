//! Fences each group on the lease of the worker process that runs it.
//!
//! A turn first stores its token, in a statement of its own. Its transaction then runs only while that token is the
//! group's newest. A turn without a token skips both.

use std::time::{Duration, SystemTime};

use procession_core::{Error, ErrorKind, Failure, FencingToken, Timestamp, Turn};
use sha2::{Digest, Sha256};

use super::shared::Shared;
use crate::database::{Database, Param, by_dialect};
use crate::errors::failed;
use crate::session::STATEMENT_TIMEOUT;

const OPERATION: &str = "check a lease in the inbox";
/// A token is kept at least this long, whatever the `keep` of a prune.
const KEEP_MIN: Duration = Duration::from_secs(24 * 60 * 60);

/// Makes the turn's lease the newest of its group, unless a newer one is stored.
pub(super) async fn raise<DB: Database>(
    shared: &Shared<DB>,
    subscription: &str,
    turn: &Turn,
) -> Result<(), Failure> {
    let Some(token) = turn.fencing_token() else { return Ok(()) };
    let sql = by_dialect::<DB>(
        "SELECT procession_inbox_raise_lease($1, $2, $3, $4, $5)",
        "INSERT INTO procession_inbox_leases VALUES ($1, $2, $3, $4, $5)
         ON CONFLICT DO UPDATE SET epoch = $3, serial = $4, seen_at_ms = $5 WHERE (epoch, serial) < ($3, $4)",
    );
    let group = group_id(turn);
    let params = [&params(subscription, &group, token)[..], &[Param::Int(Some(now_ms()))]].concat();
    let (_access, mut session) = shared.writer().await.map_err(outage)?;
    session.run(|it| DB::execute(it, sql, &params)).await.map(drop).map_err(outage)
}

/// Fails unless the turn's lease is the newest of its group. No newer one is stored until the transaction ends.
pub(super) async fn hold<DB: Database>(
    transaction: &mut DB::Connection,
    subscription: &str,
    turn: &Turn,
) -> Result<(), Failure> {
    let Some(token) = turn.fencing_token() else { return Ok(()) };
    let sql = by_dialect::<DB>(
        "SELECT procession_inbox_hold_lease($1, $2, $3, $4)",
        "SELECT serial FROM procession_inbox_leases
         WHERE subscription = $1 AND group_id = $2 AND epoch = $3 AND serial = $4",
    );
    let group = group_id(turn);
    let rows = DB::fetch(transaction, sql, &params(subscription, &group, token)).await;
    if !rows.map_err(outage)?.is_empty() {
        return Ok(());
    }
    let hint = format!(
        "the group has a newer lease than {token}, or a transaction of an older one cannot be terminated; use one \
         database role for all workers"
    );
    // The record is not at fault, so the failure policy must not apply to it.
    let error = Error::new(ErrorKind::Fenced, OPERATION).in_partition(turn.partition());
    Err(Failure::unavailable(error.with_hint(hint)))
}

/// Deletes the tokens of the groups that have been idle for `keep`.
pub(super) async fn prune<DB: Database>(
    shared: &Shared<DB>,
    subscription: &str,
    keep: Duration,
) -> Result<(), Error> {
    // In steps, so that a turn never waits for many rows.
    let sql = "DELETE FROM procession_inbox_leases WHERE subscription = $1 AND seen_at_ms < $2 AND group_id IN (
                   SELECT group_id FROM procession_inbox_leases WHERE subscription = $1 AND seen_at_ms < $2 LIMIT 1000)";
    let keep_ms = i64::try_from(keep.max(KEEP_MIN).as_millis()).unwrap_or(i64::MAX);
    let params =
        [Param::Text(Some(subscription)), Param::Int(Some(now_ms().saturating_sub(keep_ms)))];
    let step = || async {
        let (_access, mut session) = shared.writer().await?;
        // It scans the subscription's leases.
        session.run_within(STATEMENT_TIMEOUT * 8, |it| DB::execute(it, sql, &params)).await
    };
    while step().await.map_err(|error| failed("prune the inbox's leases", error))? > 0 {}
    Ok(())
}

/// A hash, because a key can be longer than an index entry.
fn group_id(turn: &Turn) -> [u8; 32] {
    let id = turn.record_id();
    let hash = Sha256::new().chain_update(id.log.as_u128().to_be_bytes());
    let hash = hash.chain_update(id.partition.get().to_be_bytes());
    turn.group()
        .iter()
        .fold(hash, |hash, key| hash.chain_update([1]).chain_update(key))
        .finalize()
        .into()
}

const fn params<'a>(subscription: &'a str, group: &'a [u8], token: FencingToken) -> [Param<'a>; 4] {
    let (epoch, serial) = (token.epoch.get() as i64, token.serial.get() as i64);
    [
        Param::Text(Some(subscription)),
        Param::Bytes(Some(group)),
        Param::Int(Some(epoch)),
        Param::Int(Some(serial)),
    ]
}

fn now_ms() -> i64 {
    Timestamp::from(SystemTime::now()).as_millis()
}

fn outage(error: sqlx::Error) -> Failure {
    Failure::unavailable(failed(OPERATION, error))
}
