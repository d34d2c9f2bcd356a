//! Measures how long a resize delays sends, for a small and a large log.
//!
//! `cargo run --release -p procession-file --example resize_pause -- FOLDER [MIB]`
//!
//! It creates a log in a temporary subfolder of `FOLDER`, and fills it to `MIB` (default 1,024) between two runs. In
//! each run, one thread sends synced records with 256 in flight while another resizes the log 40 times. The pause is
//! the longest time between two receipts during a resize; the same figure between resizes is the baseline.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use futures::{StreamExt, TryStreamExt, stream};
use procession_core::{Log, Record};
use procession_file::FileLog;

type Failure = Box<dyn Error + Send + Sync>;

const KEYS: u64 = 100_000;

fn main() -> Result<(), Failure> {
    let mut args = std::env::args().skip(1);
    let folder = args.next().ok_or("usage: resize_pause FOLDER [MIB]")?;
    let mib: u64 = args.next().map_or(Ok(1024), |mib| mib.parse())?;
    let folder = tempfile::tempdir_in(folder)?;
    let log = FileLog::open(folder.path()).partitions(4).open_blocking()?;
    measure(&log, "empty log")?;
    send(&log, 1024, 0..mib << 10, || ())?;
    measure(&log, &format!("{mib} MiB more"))?;
    Ok(block_on(log.close())?)
}

fn measure(log: &FileLog, name: &str) -> Result<(), Failure> {
    // Preallocating the next segment delays every sync, with or without a resize.
    while !log.path().join("spare.seg").exists() {
        thread::sleep(Duration::from_millis(10));
    }
    let (stop, mut receipts) = (AtomicBool::new(false), Vec::new());
    let resizes = thread::scope(|scope| {
        let resizer = scope.spawn(|| {
            let resizes = [6, 16, 3, 4].repeat(10).into_iter().map(|count| {
                thread::sleep(Duration::from_millis(100));
                let start = Instant::now();
                block_on(log.resize(count)).map(|()| start..Instant::now())
            });
            let resizes = resizes.collect::<Result<Vec<_>, _>>();
            stop.store(true, Ordering::Relaxed);
            resizes
        });
        let numbers = (0..).take_while(|_| !stop.load(Ordering::Relaxed));
        send(log, 100, numbers, || receipts.push(Instant::now()))?;
        Ok::<_, Failure>(resizer.join().map_err(|_| "the resizing thread panicked")??)
    })?;
    let (mut pauses, mut baseline) = (vec![Duration::ZERO; resizes.len()], Duration::ZERO);
    for pair in receipts.windows(2) {
        let during = resizes.iter().position(|it| pair[0] < it.end && it.start < pair[1]);
        let longest = during.map_or(&mut baseline, |at| &mut pauses[at]);
        *longest = (pair[1] - pair[0]).max(*longest);
    }
    pauses.sort_unstable();
    let (median, max) = (pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
    println!(
        "{name}: pause median {median:.1?}, max {max:.1?}; longest gap between resizes {baseline:.1?}"
    );
    Ok(())
}

fn send(
    log: &FileLog,
    bytes: usize,
    numbers: impl Iterator<Item = u64>,
    mut on_receipt: impl FnMut(),
) -> Result<(), Failure> {
    let (producer, payload) = (log.producer(), bytes::Bytes::from(vec![7; bytes]));
    let record = |number: u64| Record::new(format!("key-{}", number % KEYS), payload.clone());
    let sends = stream::iter(numbers).map(|number| producer.send(record(number))).buffered(256);
    Ok(block_on(sends.map_ok(|_| on_receipt()).try_collect::<()>())?)
}
