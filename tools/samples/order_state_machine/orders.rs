//! The orders table and its state transitions.

use procession::{Error, ErrorKind, Failure, Turn};
use rusqlite::{Connection, OptionalExtension, TransactionBehavior, params};

use crate::source::State;
use crate::store::{JobError, Marks};

/// `effects` is there to be checked. It has no unique index on purpose, so that an effect that happens
/// twice is seen and not prevented.
const CREATE: &str = "
    CREATE TABLE IF NOT EXISTS source (orders INTEGER NOT NULL, seed INTEGER NOT NULL) STRICT;
    CREATE TABLE IF NOT EXISTS orders (
        name  TEXT PRIMARY KEY,
        state TEXT NOT NULL
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS effects (
        position INTEGER PRIMARY KEY AUTOINCREMENT,
        name     TEXT NOT NULL,
        state    TEXT NOT NULL
    ) STRICT;
";

/// Creates the tables, or checks that they belong to the same source.
pub(crate) fn create(connection: &mut Connection, orders: u32, seed: u32) -> Result<(), JobError> {
    let tx = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    tx.execute_batch(CREATE)?;
    let row = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
    match tx.query_row("SELECT orders, seed FROM source", [], row).optional()? {
        None => drop(tx.execute("INSERT INTO source VALUES (?1, ?2)", [orders, seed])?),
        Some(begun) if begun == (orders, seed) => {}
        Some((orders, seed)) => {
            let hint =
                format!("it was created with --orders {orders} --seed {seed}; use the same values");
            return Err(Error::new(ErrorKind::Mismatch, "open the shop").with_hint(hint).into());
        }
    }
    Ok(tx.commit()?)
}

/// How an event relates to its order's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The next state of its order.
    Fitted,
    /// The state that its order is in.
    Duplicate,
    /// A state that its order has left behind.
    Stale,
}

/// Moves an order, and marks the event as done, in one transaction.
pub(crate) fn apply(
    connection: &mut Connection,
    marks: &Marks,
    turn: &Turn,
) -> Result<Result<Change, Failure>, JobError> {
    let Some((order, to)) = parse(turn) else {
        return Ok(Err(Failure::corrupt("cannot decode the order event")));
    };
    let tx = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    // The order's state, not the mark, decides whether the event is new: a redriven record is
    // already covered by progress, although it had no effect.
    marks.mark(&tx, turn)?;
    // Compare and set: updates the row only if the order is in the state that this event follows.
    let changed = match to.before() {
        None => tx
            .prepare_cached(
                "INSERT INTO orders (name, state) VALUES (?1, ?2) ON CONFLICT DO NOTHING",
            )?
            .execute([order, to.word()])?,
        Some(from) => tx
            .prepare_cached("UPDATE orders SET state = ?2 WHERE name = ?1 AND state = ?3")?
            .execute([order, to.word(), from.word()])?,
    };
    let change = if changed == 1 {
        tx.prepare_cached("INSERT INTO effects (name, state) VALUES (?1, ?2)")?
            .execute(params![order, to.word()])?;
        Change::Fitted
    } else {
        let now: Option<String> = tx
            .prepare_cached("SELECT state FROM orders WHERE name = ?1")?
            .query_row([order], |row| row.get(0))
            .optional()?;
        match now.as_ref().and_then(|now| State::read(now.as_bytes())) {
            Some(now) if now == to => Change::Duplicate,
            Some(now) if now > to => Change::Stale,
            // The transaction ends here, the mark included.
            now => {
                let said = match now {
                    Some(now) => format!("{to} does not follow {now}"),
                    None => format!("{to} arrived for an order that was not placed"),
                };
                return Ok(Err(Failure::permanent(said)));
            }
        }
    };
    tx.commit()?;
    Ok(Ok(change))
}

fn parse(turn: &Turn) -> Option<(&str, State)> {
    Some((turn.key()?.as_str()?, State::read(turn.payload())?))
}
