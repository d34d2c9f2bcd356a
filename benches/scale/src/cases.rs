//! The workloads, and how each one grows with the size.

use anyhow::{Result, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::records::{Keys, Records};

/// A workload at one size.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Case {
    pub(crate) backend: Backend,
    pub(crate) records: Records,
    pub(crate) work: Work,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Name {
    /// Reference: append 1,000,000 × 100 B
    FileAppend,
    /// Reference: consume 2,000,000 × 100 B
    #[value(name = "file-consume-100b")]
    FileConsume100b,
    /// Reference: consume 1,000,000 × 1 kB
    #[value(name = "file-consume-1kb")]
    FileConsume1kb,
    /// Reference: consume 1,000,000 × 100 B from Kafka
    KafkaConsume,
    /// 300,000 × 100 B on 100 keys, with a 10 ms handler
    SlowHandler,
    /// 100,000 × 1 kB on one key, whose handler pauses once for 1 s
    PausedKey,
    /// Append 1,000,000 × 100 B, each with a new UUID key
    UniqueKeys,
    /// 50,000 groups back off while 50 healthy records arrive per second
    BackingOff,
    /// 120,000 × 600 B with unique keys, all dead-lettered
    DeadLetters,
    /// 192 × 5 MB on 64 partitions, with a slow handler
    KafkaLargeRecords,
    /// Restart on 1,000 partitions, without a park topic
    KafkaRestart,
    /// The same with a one-partition park topic
    KafkaRestartPark,
    /// The same with a park topic as wide as the source
    KafkaRestartWidePark,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Backend {
    File,
    Kafka { partitions: u32, park_partitions: Option<u32> },
}

/// What is measured.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Work {
    Append,
    Consume(Handler),
    /// Consuming the second half of the records, after another process consumed the first half.
    Restart,
    /// Consuming new records while every record of the backlog waits for a retry.
    BackOff {
        healthy: Records,
        budget_factor: u64,
    },
}

/// How the handler behaves. By default it only checks the record.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Handler {
    /// No turn ends until this long after the first one started.
    pub(crate) pause_ms: u64,
    pub(crate) turn_ms: u64,
    /// Shuts the consumer down after this many records.
    pub(crate) stop_after: Option<u64>,
    /// Fails every record permanently, into a dead-letter log.
    pub(crate) fails: bool,
}

/// One minute of `slow-handler`, whose 100 keys allow 10,000 records per second.
const SLOW_RECORDS_MAX: u64 = 600_000;

impl Case {
    pub(crate) fn new(name: Name, size: f64, full: bool) -> Self {
        let scaled = |base: u32| (f64::from(base) * size).ceil() as u32;
        let file = |base, payload_bytes, keys, work| Self {
            backend: Backend::File,
            records: Records { count: scaled(base).into(), payload_bytes, keys },
            work,
        };
        let on_kafka = |partitions, park_partitions, case| Self {
            backend: Backend::Kafka { partitions, park_partitions },
            ..case
        };
        let restart = |park_partitions| {
            let keys = Keys::Cycle(scaled(5_000).into());
            on_kafka(scaled(1_000), park_partitions, file(20_000, 100, keys, Work::Restart))
        };
        let (many, no_work) = (Keys::Cycle(10_000), Work::Consume(Handler::default()));
        match name {
            Name::FileAppend => file(1_000_000, 100, many, Work::Append),
            Name::FileConsume100b => file(2_000_000, 100, many, no_work),
            Name::FileConsume1kb => file(1_000_000, 1_000, many, no_work),
            Name::KafkaConsume => on_kafka(8, None, file(1_000_000, 100, many, no_work)),
            Name::SlowHandler => {
                let stops = !full && u64::from(scaled(300_000)) > SLOW_RECORDS_MAX;
                let stop_after = stops.then_some(SLOW_RECORDS_MAX);
                let handler = Handler { pause_ms: 0, turn_ms: 10, stop_after, fails: false };
                file(300_000, 100, Keys::Cycle(100), Work::Consume(handler))
            }
            Name::PausedKey => {
                let handler = Handler { pause_ms: 1_000, ..Handler::default() };
                file(100_000, 1_000, Keys::Cycle(1), Work::Consume(handler))
            }
            Name::UniqueKeys => file(1_000_000, 100, Keys::Uuid, Work::Append),
            Name::BackingOff => {
                let count = scaled(500).min(500).into();
                let healthy = Records { count, payload_bytes: 100, keys: Keys::Cycle(10) };
                // Waiting records count against the budget. If they fill it, no healthy one is read.
                let budget_factor = scaled(1).into();
                file(50_000, 100, Keys::Uuid, Work::BackOff { healthy, budget_factor })
            }
            Name::DeadLetters => {
                let handler = Handler { fails: true, ..Handler::default() };
                file(120_000, 600, Keys::Uuid, Work::Consume(handler))
            }
            Name::KafkaLargeRecords => {
                // The pause lets every prefetch queue fill, however fast the broker is.
                let handler = Handler { pause_ms: 5_000, turn_ms: 100, ..Handler::default() };
                on_kafka(64, None, file(192, 5_000_000, Keys::Cycle(192), Work::Consume(handler)))
            }
            Name::KafkaRestart => restart(None),
            Name::KafkaRestartPark => restart(Some(1)),
            Name::KafkaRestartWidePark => restart(Some(scaled(1_000))),
        }
    }
}

impl Name {
    /// The reference cases do not grow.
    pub(crate) fn size_max(self) -> f64 {
        use Name::{FileAppend, FileConsume1kb, FileConsume100b, KafkaConsume};
        match self {
            FileAppend | FileConsume100b | FileConsume1kb | KafkaConsume => 1.0,
            _ => f64::INFINITY,
        }
    }
}

/// Parses a multiple of a case's base size.
pub(crate) fn size(text: &str) -> Result<f64> {
    let size = text.parse()?;
    ensure!(size > 0.0 && size <= 1000.0, "a size must be above 0 and at most 1000");
    Ok(size)
}
