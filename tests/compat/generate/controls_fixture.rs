//! Writes file logs with stored controls, and an expiring park log, into the folder given as argument. See
//! `../README.md`.
#![allow(clippy::unwrap_used, reason = "a fixture must not be written after an error")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::executor::block_on;
use procession::{
    Batch, Control, Failure, FileLog, GroupKey, Letters, Log, Offset, OpenOptions, Outcome,
    Partition, Policy, Position, Record, TenantLimits, Turn,
};

fn main() {
    let out = PathBuf::from(std::env::args_os().nth(1).unwrap());
    block_on(controls(&out.join("controls")));
    block_on(expiring(&out.join("expiring")));
}

/// `billing` has its controls in the folder of `orders`. `audit` has the same in a log, as on Kafka.
async fn controls(folder: &Path) {
    let orders = options(folder, "orders").await.unwrap();
    let log = options(folder, "controls").await.unwrap();
    let limits = TenantLimits::new().weight(3).concurrency(5).turns_per_second(100).burst(7);
    let slow = TenantLimits::new().turns_per(1, Duration::from_secs(60)).shared(true);
    for builder in [orders.subscribe("billing"), orders.subscribe("audit").controls(log.clone())] {
        let consumer = builder.tenant("prefix", tenant).build().unwrap();
        for control in [
            Control::PauseGroup("acme/paused 100%".into()),
            Control::PauseGroup("acme/resumed".into()),
            Control::PauseTenant("globex".into()),
            Control::LimitTenant("acme".into(), limits),
            Control::LimitTenant("initech".into(), slow),
            Control::ResumeGroup("acme/resumed".into()),
        ] {
            assert!(consumer.handle().store_control(control).await.unwrap());
        }
    }
    for key in ["acme/paused 100%", "globex/a", "acme/resumed"] {
        append(&orders, key).await;
    }
    orders.close().await.unwrap();
    log.close().await.unwrap();
}

/// Retention has removed the letters of `acme/expired`. Those of `acme/released` are finished and may be removed. Those
/// of `acme/parked` and `globex/parked` are unfinished.
async fn expiring(folder: &Path) {
    let orders = options(folder, "orders").await.unwrap();
    let run = async |parked: &FileLog| {
        let builder = orders.subscribe("billing").tenant("prefix", tenant).until_end();
        let builder = builder.on_exhausted(Policy::park(parked.clone()));
        builder.run(async |_: Turn| Err::<(), _>(Failure::permanent("no account"))).await.unwrap();
    };
    let open = async |age| options(folder, "parked").retain_for(age).await.unwrap();
    let year = Duration::from_secs(365 * 24 * 3600);

    // Retention ends the current segment, so each key has its own.
    for key in ["acme/expired", "acme/released", "acme/parked", "globex/parked"] {
        let parked = open(Duration::ZERO).await;
        append(&orders, key).await;
        run(&parked).await;
        parked.trim().await.unwrap();
        parked.close().await.unwrap();
    }
    for (key, age) in [("acme/expired", Duration::ZERO), ("acme/released", year)] {
        let parked = open(age).await;
        assert_eq!(Letters::new(parked.clone()).discard(key).await.unwrap(), 2);
        run(&parked).await;
        parked.trim().await.unwrap();
        assert!(parked.ends(Position::Earliest).await.unwrap()[0] > Offset::ZERO);
        parked.close().await.unwrap();
    }
    orders.close().await.unwrap();
}

fn options(folder: &Path, name: &str) -> OpenOptions {
    std::fs::create_dir_all(folder).unwrap();
    let options = FileLog::open(folder.join(name)).partitions(2).progress_bytes(4 << 10);
    options.segment_bytes(16 << 10).round_bytes_max(3 << 10).record_bytes_max(1000)
}

fn tenant(key: &GroupKey) -> Option<GroupKey> {
    Some(key.as_str()?.split_once('/')?.0.into())
}

async fn append(log: &FileLog, key: &'static str) {
    for payload in [format!("{key}-0"), format!("{key}-1")] {
        let record = Record::new(key, payload.clone()).with_header("trace", payload);
        let outcomes = log.append(Batch::one(Partition::new(0), record)).await;
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Stored(_))));
    }
}
