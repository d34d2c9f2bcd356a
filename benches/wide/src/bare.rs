//! The loops that a user would write. They keep no progress and retry nothing.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::executor::block_on;
use procession::{Budget, FileLog, Log, Offset, Partition, Want};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord};
use rdkafka::util::AsyncRuntime;
use rdkafka::{ClientConfig, Message};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Row};

use crate::input::Item;
use crate::meter::{Meter, Timing};
use crate::site::{Amount, Backend, Case, Source, execute};

/// Has at most a page of records that are not durable.
pub(crate) struct Writer<'a> {
    case: &'a Case,
    sink: Sink,
    unflushed: usize,
}

enum Sink {
    File(BufWriter<File>),
    Table {
        insert: String,
        keys: Vec<Vec<u8>>,
        payloads: Vec<Vec<u8>>,
    },
    Topic {
        producer: FutureProducer<DefaultClientContext, Timers>,
        name: String,
        sent: VecDeque<DeliveryFuture>,
    },
}

/// rdkafka's own needs its feature `tokio`, which would change the library that is measured.
struct Timers;

impl AsyncRuntime for Timers {
    type Delay = tokio::time::Sleep;

    fn spawn<T: Future<Output = ()> + Send + 'static>(task: T) {
        tokio::spawn(task);
    }

    fn delay_for(duration: Duration) -> Self::Delay {
        tokio::time::sleep(duration)
    }
}

impl<'a> Writer<'a> {
    /// Writes to a new file, table or topic. Its first record waits for no connection.
    pub(crate) fn new(case: &'a Case) -> Result<Self> {
        let mut writer = Self::unconnected(case)?;
        writer.push(b"first", b"")?;
        writer.flush()?;
        Ok(writer)
    }

    pub(crate) fn unconnected(case: &'a Case) -> Result<Self> {
        let name = case.new_name();
        let sink = match case.backend {
            Backend::Postgres => return Self::table(case, &name),
            Backend::File => Sink::File(BufWriter::with_capacity(1 << 20, tempfile::tempfile()?)),
            Backend::Kafka => {
                case.target(&name)?;
                let producer = client(case).set("enable.idempotence", "true").create()?;
                Sink::Topic { producer, name, sent: VecDeque::new() }
            }
        };
        Ok(Self { case, sink, unflushed: 0 })
    }

    pub(crate) fn table(case: &'a Case, name: &str) -> Result<Self> {
        let columns = "id BIGSERIAL PRIMARY KEY, key BYTEA, payload BYTEA";
        case.block_on(execute(&case.pool, format!("CREATE TABLE {name} ({columns})")))?;
        let insert = format!("INSERT INTO {name} (key, payload) SELECT * FROM unnest($1, $2)");
        let sink = Sink::Table { insert, keys: Vec::new(), payloads: Vec::new() };
        Ok(Self { case, sink, unflushed: 0 })
    }

    pub(crate) fn push(&mut self, key: &[u8], payload: &[u8]) -> Result<()> {
        let page = self.case.size.page();
        match &mut self.sink {
            Sink::File(file) => {
                for part in [key, payload] {
                    file.write_all(&(part.len() as u32).to_le_bytes())?;
                    file.write_all(part)?;
                }
            }
            Sink::Table { keys, payloads, .. } => {
                keys.push(key.to_vec());
                payloads.push(payload.to_vec());
            }
            Sink::Topic { producer, name, sent } => {
                let record = FutureRecord::to(name).key(key).payload(payload);
                sent.push_back(producer.send_result(record).map_err(|(error, _)| error)?);
                // The producer lingers, so it needs more than a page in flight.
                return sent.drain(..sent.len().saturating_sub(4 * page)).try_for_each(delivered);
            }
        }
        self.unflushed += 1;
        if self.unflushed == page { self.flush() } else { Ok(()) }
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        self.unflushed = 0;
        match &mut self.sink {
            Sink::File(file) => {
                file.flush()?;
                Ok(file.get_ref().sync_data()?)
            }
            Sink::Table { insert, keys, payloads } => self.case.block_on(async {
                let (keys, payloads) = (std::mem::take(keys), std::mem::take(payloads));
                let insert = sqlx::query(AssertSqlSafe(&**insert)).bind(keys).bind(payloads);
                Ok(insert.execute(&self.case.pool).await.map(drop)?)
            }),
            Sink::Topic { sent, .. } => sent.drain(..).try_for_each(delivered),
        }
    }
}

fn delivered(delivery: DeliveryFuture) -> Result<()> {
    Ok(block_on(delivery)?.map(drop).map_err(|(error, _)| error)?)
}

fn client(case: &Case) -> ClientConfig {
    ClientConfig::new().set("bootstrap.servers", case.brokers()).clone()
}

pub(crate) fn write_all(mut writer: Writer<'_>, items: &[Item]) -> Result<Timing> {
    Timing::of(|| {
        items.iter().try_for_each(|item| writer.push(&item.key, &item.payload))?;
        writer.flush()
    })
}

/// Passes the key and the payload of each record to `each`.
pub(crate) fn for_each(
    case: &Case,
    source: &Source,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    match case.backend {
        // Only the library can read its format.
        Backend::File => {
            let log = block_on(FileLog::open(&source.url).into_future())?;
            for_each_in(case, &log, source.records, each)?;
            Ok(block_on(log.close())?)
        }
        Backend::Postgres => {
            let mut after = 0;
            while let rows = page_after(case, &source.name, after)?
                && let Some(last) = rows.last()
            {
                after = last.get(0);
                rows.iter().try_for_each(|row| each(row.get(1), row.get(2)))?;
            }
            Ok(())
        }
        Backend::Kafka => {
            let mut config = client(case);
            config.set("group.id", case.new_name()).set("auto.offset.reset", "earliest");
            // With the default, it rests for a second whenever its queue was full.
            let consumer: BaseConsumer = config.set("fetch.queue.backoff.ms", "10").create()?;
            consumer.subscribe(&[&source.name])?;
            (0..source.records).try_for_each(|_| {
                // A rebalance ends a poll too.
                let message = (0..10).find_map(|_| consumer.poll(Duration::from_secs(3)));
                let message = message.context("no record")??;
                each(message.key().unwrap_or_default(), message.payload().unwrap_or_default())
            })
        }
    }
}

pub(crate) fn for_each_in(
    case: &Case,
    log: &FileLog,
    records: usize,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let (max, mut left) = (Budget::new(case.size.page() as u64, 1 << 20), records);
    let want = |number| Want { partition: Partition::new(number), from: Offset::ZERO, max };
    let mut wants = Vec::from_iter((0..log.info().partitions.get()).map(want));
    while left > 0 {
        for chunk in block_on(log.read(&wants, Budget::new(u64::MAX, u64::MAX)))? {
            wants[chunk.partition.get() as usize].from = chunk.next;
            left -= chunk.records.len();
            for stored in &chunk.records {
                each(stored.key().context("no key")?.as_bytes(), stored.payload())?;
            }
        }
    }
    Ok(())
}

/// The next rows of a plain table: their ids, keys and payloads.
pub(crate) fn page_after(case: &Case, table: &str, id: i64) -> Result<Vec<PgRow>> {
    let page = case.size.page();
    let select = format!("SELECT * FROM {table} WHERE id > $1 ORDER BY id LIMIT {page}");
    let select = sqlx::query(AssertSqlSafe(select)).bind(id);
    case.block_on(async { Ok(select.fetch_all(&case.pool).await?) })
}

pub(crate) fn write(case: &Case) -> Result<Timing> {
    write_all(Writer::new(case)?, case.items(Amount::All))
}

pub(crate) fn read(case: &Case) -> Result<Timing> {
    let source = case.source(Amount::All)?;
    let meter = Meter::start(source.records);
    for_each(case, source, |_, payload| meter.see(payload))?;
    meter.timing()
}

pub(crate) fn copy(case: &Case) -> Result<Timing> {
    let (source, mut writer) = (case.source(Amount::All)?, Writer::new(case)?);
    let (meter, mut end) = (Meter::start(source.records), None);
    for_each(case, source, |key, payload| {
        meter.see(payload)?;
        writer.push(key, payload)?;
        if meter.is_complete() {
            writer.flush()?;
            end = Some(Instant::now());
        }
        Ok(())
    })?;
    meter.until(end.context("records are missing")?)
}
