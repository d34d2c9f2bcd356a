//! Identifies one run of a PostgreSQL server. A failover or a restore changes it, and every hosted service shows it.

/// The server's start time in microseconds, as an SQL expression.
macro_rules! started_us {
    () => {
        "(date_part('epoch', pg_postmaster_start_time()) * 1000000)::BIGINT"
    };
}
pub(crate) use started_us;
