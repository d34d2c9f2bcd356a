//! What ties a record to one setting of a timer. These bytes are stored, so their form must not change.

use procession_core::{EVENT_ID_HEADER, Headers, Record, Stored};
use sha2::{Digest, Sha256};

use crate::database::{Database, Param, by_dialect};
use crate::outbox::enqueue::{new_event_id, without_headers};
use crate::outbox::numbers::OUTBOX_SEQUENCE_HEADER;
use crate::outbox::statement::{bytes, sql};

/// The header with the name of the [timer](crate::Timers) that a record comes from.
pub const TIMER_HEADER: &str = "procession-timer";
/// The id of the timer's row, in hexadecimal.
const ID_HEADER: &str = "procession-timer-id";
/// By this start of the event id, the database recognises a timer that an inbox of an earlier release marks.
pub(crate) const EVENT_ID_PREFIX: &str = "procession-timer-";

/// One setting of a timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(super) id: Vec<u8>,
    pub(crate) event_id: Vec<u8>,
}

impl Token {
    /// `None` for an ordinary record. Damaged headers give a token that no timer has.
    pub(crate) fn of(headers: &Headers) -> Option<Self> {
        let id = const_hex::decode(headers.get(ID_HEADER)?).unwrap_or_default();
        Some(Self { id, event_id: headers.get(EVENT_ID_HEADER).unwrap_or_default().to_vec() })
    }

    pub(super) fn new(id: Vec<u8>) -> Self {
        Self { id, event_id: [EVENT_ID_PREFIX, &new_event_id()].concat().into() }
    }

    /// Replaces the headers that a copy of a consumed record has.
    pub(super) fn attach(&self, name: &str, record: Record) -> Record {
        without_headers(record, &[EVENT_ID_HEADER, TIMER_HEADER, ID_HEADER, OUTBOX_SEQUENCE_HEADER])
            .with_header(EVENT_ID_HEADER, &self.event_id)
            .with_header(TIMER_HEADER, name)
            .with_header(ID_HEADER, const_hex::encode(&self.id))
    }

    /// Deletes the timer if it still has this setting and belongs to `subscription`. Returns the milliseconds since it
    /// was due.
    pub(crate) async fn take<DB: Database>(
        &self,
        connection: &mut DB::Connection,
        subscription: &str,
    ) -> sqlx::Result<Option<i64>> {
        let params = [bytes(&self.id), Param::Text(Some(subscription)), bytes(&self.event_id)];
        let rows = DB::fetch(connection, delete_sql::<DB>(), &params).await?;
        rows.first().map_or(Ok(None), |row| DB::int(row, 0))
    }
}

pub(crate) fn is_timer(stored: &Stored) -> bool {
    stored.headers().get(ID_HEADER).is_some()
}

/// The record for a handler. If the handler forwards it with its token, the next inbox would skip it. Without the
/// token, its event id may be derived again like any generated one.
pub(crate) fn without_token(stored: &Stored) -> Stored {
    let Some(token) = Token::of(stored.headers()) else { return stored.clone() };
    let record = without_headers(stored.record.clone(), &[ID_HEADER]);
    Stored { record: record.with_generated_event_id(&token.event_id), ..*stored }
}

/// The start of the ids of a key's timers.
pub(super) fn id_prefix(outbox: &str, key: &[u8]) -> Vec<u8> {
    half_id(outbox, key)
}

pub(super) fn id(outbox: &str, key: &[u8], subscription: &str, name: &str) -> Vec<u8> {
    [id_prefix(outbox, key), half_id(subscription, name.as_bytes())].concat()
}

fn half_id(first: &str, second: &[u8]) -> Vec<u8> {
    let hash = Sha256::new().chain_update((first.len() as u64).to_be_bytes());
    hash.chain_update(first).chain_update(second).finalize()[..16].to_vec()
}

/// Takes an id, a subscription and an event id, of which the last two may be `NULL`. It returns the time since the
/// timer was due; if there is no such timer, `NULL` or no row.
pub(super) const fn delete_sql<DB: Database>() -> &'static str {
    by_dialect::<DB>(
        "SELECT procession_timers_delete($1, $2, $3)",
        sql!("DELETE FROM procession_timers
            WHERE id = $1 AND subscription = coalesce($2, subscription) AND event_id = coalesce($3, event_id)
            RETURNING " clock " - due_at_ms"),
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_stored_ids_are_stable() {
        assert_eq!(
            const_hex::encode(super::id("orders", b"order-7", "billing", "unpaid")),
            "2130feb9ee2b37c43f6f9a744a2ae84011df9c7383d8d9ec2d87863d9d979503"
        );
    }
}
