//! The operations that this crate needs from a database, so that the rest is written once.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::future::BoxFuture;

use crate::running::Running;

/// A supported database: `sqlx::Postgres` or `sqlx::Sqlite`. It cannot be implemented outside this crate.
pub trait Database: Driver {}

#[allow(unnameable_types, reason = "seals `Database`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Postgres,
    Sqlite,
}

/// A bound parameter. Statements are constants, so no user text becomes SQL.
#[allow(unnameable_types, reason = "seals `Database`")]
#[derive(Clone, Copy, Debug)]
pub enum Param<'a> {
    Int(Option<i64>),
    Text(Option<&'a str>),
    Bytes(Option<&'a [u8]>),
    /// `BIGINT[]` on PostgreSQL; a JSON array for `json_each` on SQLite.
    Ints(&'a [i64]),
    /// `BYTEA[]` on PostgreSQL; a JSON array of hexadecimal strings for `json_each` and `unhex` on SQLite.
    ByteStrings(&'a [Option<&'a [u8]>]),
}

#[allow(unnameable_types, reason = "seals `Database`")]
pub trait Driver: sqlx::Database {
    const DIALECT: Dialect;

    /// Runs one statement with the parameters `$1`, `$2`, …
    fn fetch<'a>(
        connection: &'a mut Self::Connection,
        sql: &'static str,
        params: &'a [Param<'a>],
    ) -> BoxFuture<'a, sqlx::Result<Vec<Self::Row>>>;

    /// Like `fetch`, but returns the number of changed rows.
    fn execute<'a>(
        connection: &'a mut Self::Connection,
        sql: &'static str,
        params: &'a [Param<'a>],
    ) -> BoxFuture<'a, sqlx::Result<u64>>;

    /// Runs several statements without parameters.
    fn script<'a>(
        connection: &'a mut Self::Connection,
        sql: impl sqlx::SqlSafeStr + Send + 'a,
    ) -> BoxFuture<'a, sqlx::Result<()>>;

    /// On SQLite, makes the connection's statements fail while `flag` exists and is set.
    fn interrupt_on<'a>(
        _connection: &'a mut Self::Connection,
        _flag: &Arc<AtomicBool>,
    ) -> Option<BoxFuture<'a, sqlx::Result<()>>> {
        None
    }

    /// Reads a `BIGINT` column.
    fn int(row: &Self::Row, column: usize) -> sqlx::Result<Option<i64>>;

    fn text(row: &Self::Row, column: usize) -> sqlx::Result<Option<&str>>;

    fn bytes(row: &Self::Row, column: usize) -> sqlx::Result<Option<&[u8]>>;
}

/// Chooses the statement for the database.
pub(crate) const fn by_dialect<DB: Database>(
    postgres: &'static str,
    sqlite: &'static str,
) -> &'static str {
    match DB::DIALECT {
        Dialect::Postgres => postgres,
        Dialect::Sqlite => sqlite,
    }
}

macro_rules! driver {
    ($database:ty, $dialect:expr, $ints:expr, $byte_strings:expr $(, $method:item)?) => {
        impl Database for $database {}

        const _: () = {
            use sqlx::Row as _;
            type Query<'a> =
                sqlx::query::Query<'a, $database, <$database as sqlx::Database>::Arguments>;

            fn query<'a>(sql: &'static str, params: &[Param<'a>]) -> Query<'a> {
                params.iter().fold(sqlx::query(sql), |query, param| match *param {
                    Param::Int(value) => query.bind(value),
                    Param::Text(value) => query.bind(value),
                    Param::Bytes(value) => query.bind(value),
                    Param::Ints(values) => query.bind($ints(values)),
                    Param::ByteStrings(values) => query.bind($byte_strings(values)),
                })
            }

            impl Driver for $database {
                const DIALECT: Dialect = $dialect;

                $($method)?

                fn fetch<'a>(
                    connection: &'a mut Self::Connection,
                    sql: &'static str,
                    params: &'a [Param<'a>],
                ) -> BoxFuture<'a, sqlx::Result<Vec<Self::Row>>> {
                    Box::pin(async move {
                        let _running = Running(sql.into());
                        query(sql, params).fetch_all(connection).await
                    })
                }

                fn execute<'a>(
                    connection: &'a mut Self::Connection,
                    sql: &'static str,
                    params: &'a [Param<'a>],
                ) -> BoxFuture<'a, sqlx::Result<u64>> {
                    Box::pin(async move {
                        let _running = Running(sql.into());
                        Ok(query(sql, params).execute(connection).await?.rows_affected())
                    })
                }

                fn script<'a>(
                    connection: &'a mut Self::Connection,
                    sql: impl sqlx::SqlSafeStr + Send + 'a,
                ) -> BoxFuture<'a, sqlx::Result<()>> {
                    Box::pin(async move {
                        sqlx::Executor::execute(connection, sqlx::raw_sql(sql)).await.map(drop)
                    })
                }

                fn int(row: &Self::Row, column: usize) -> sqlx::Result<Option<i64>> {
                    row.try_get(column)
                }

                fn text(row: &Self::Row, column: usize) -> sqlx::Result<Option<&str>> {
                    row.try_get(column)
                }

                fn bytes(row: &Self::Row, column: usize) -> sqlx::Result<Option<&[u8]>> {
                    row.try_get(column)
                }
            }
        };
    };
}

#[cfg(feature = "postgres")]
driver!(sqlx::Postgres, Dialect::Postgres, std::convert::identity, std::convert::identity);

#[cfg(feature = "sqlite")]
driver!(
    sqlx::Sqlite,
    Dialect::Sqlite,
    |values| format!("{values:?}"),
    hex_array,
    fn interrupt_on<'a>(
        connection: &'a mut Self::Connection,
        flag: &Arc<AtomicBool>,
    ) -> Option<BoxFuture<'a, sqlx::Result<()>>> {
        /// Virtual machine instructions between two checks: far more than a ROLLBACK has, and under a millisecond.
        const CHECK_EVERY: i32 = 10_000;
        let flag = Arc::downgrade(flag);
        let continues =
            move || flag.upgrade().is_none_or(|it| !it.load(std::sync::atomic::Ordering::Relaxed));
        Some(Box::pin(async move {
            connection.lock_handle().await?.set_progress_handler(CHECK_EVERY, continues);
            Ok(())
        }))
    }
);

#[cfg(feature = "sqlite")]
fn hex_array(values: &[Option<&[u8]>]) -> String {
    let item = |value: &Option<&[u8]>| {
        value.map_or_else(|| "null".into(), |it| format!("\"{}\"", const_hex::encode(it)))
    };
    format!("[{}]", values.iter().map(item).collect::<Vec<_>>().join(","))
}
