//! Opens the logs and the database. Segments, the key table and vacuum thresholds are small, so that they fill early.

use std::num::NonZeroU32;
use std::time::Duration;

use procession::{AnyLog, BoxError, FileLog, KafkaLog, PostgresLog};
use sqlx::PgPool;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePool, SqlitePoolOptions};

const SEGMENT_BYTES: u64 = 1 << 20;
/// The default of the other backends.
const KAFKA_PARTITIONS: NonZeroU32 = NonZeroU32::new(8).expect("not zero");

pub(crate) struct Logs {
    pub(crate) source: AnyLog,
    pub(crate) parked: AnyLog,
}

impl Logs {
    pub(crate) async fn open(
        location: &str,
        pool: Option<&PgPool>,
        retention: Duration,
    ) -> Result<Self, BoxError> {
        if let Some(brokers) = location.strip_prefix("kafka://") {
            let topic = |name| KafkaLog::connect(brokers, name).create(KAFKA_PARTITIONS, 1);
            let source = topic("source")
                .topic_config("retention.ms", retention.as_millis().to_string())
                .topic_config("segment.ms", (retention / 5).as_millis().to_string());
            // Kafka's retention would also delete unfinished letters.
            let parked = topic("parked").topic_config("retention.ms", "-1");
            return Ok(Self { source: source.await?.into(), parked: parked.await?.into() });
        }
        if location == "postgres" {
            let pool = pool.ok_or("logs in PostgreSQL need a postgres: URL as --database")?;
            let log = |name| {
                PostgresLog::open(pool, name).segment_bytes(SEGMENT_BYTES).retain_for(retention)
            };
            let (source, parked) = (log("source").await?, log("parked").await?);
            return Ok(Self { source: source.into(), parked: parked.into() });
        }
        let log = |name| {
            let options = FileLog::open(format!("{location}/{name}"))
                .segment_bytes(SEGMENT_BYTES)
                .record_bytes_max(64 << 10)
                .groups_max(10_000)
                .retain_for(retention);
            // Elsewhere a log cannot be shared, so a second member is refused.
            #[cfg(unix)]
            let options = options.shared();
            options
        };
        Ok(Self { source: log("source").await?.into(), parked: log("parked").await?.into() })
    }
}

pub(crate) async fn sqlite(url: &str) -> Result<SqlitePool, BoxError> {
    let options: SqliteConnectOptions = url.parse()?;
    let options = options.create_if_missing(true).journal_mode(SqliteJournalMode::Wal);
    Ok(SqlitePoolOptions::new().max_connections(1).connect_with(options).await?)
}

/// The migrations set 10,000 dead rows, which take hours at this run's rate.
pub(crate) async fn vacuum_timers_sooner(pool: &PgPool) -> Result<(), BoxError> {
    let sql = "ALTER TABLE procession_outbox SET (autovacuum_vacuum_threshold = 200);
        ALTER TABLE procession_outbox_scheduled SET (autovacuum_vacuum_threshold = 200);
        ALTER TABLE procession_timers SET (autovacuum_vacuum_threshold = 200)";
    sqlx::raw_sql(sql).execute(pool).await?;
    Ok(())
}
