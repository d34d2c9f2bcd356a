//! A claim continues from a summary of the dead-letter log, or reads the letters if that does not fit.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures::executor::block_on;
use futures::future::select;
use procession::{Commit, Epoch, ErrorKind, Letters, Offset, OffsetStore, Policy, Progress};
use procession_memory::MemoryLog;

use crate::shop::{Shop, ms};
use crate::support::Virtual;
use crate::support::hooked::Hooked;

/// The search for the summary reads 256 records.
const READ_MAX: usize = 300;

/// Groups "a" and "b" are parked at their first record.
struct Parked {
    shop: Shop,
    log: Hooked<MemoryLog>,
    letters: Letters,
    read: Arc<AtomicUsize>,
}

impl Parked {
    fn new(records: u32) -> Self {
        let shop = Shop { log: MemoryLog::new(1), ..Shop::new(&["a:0", "b:0"]) };
        shop.send(0..records);
        let read = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&read);
        let log = Hooked::new(MemoryLog::new(1)).on_read(async move |log, wants, max| {
            let chunks = procession::Log::read(&log, &wants, max).await?;
            count.fetch_add(chunks.iter().map(|chunk| chunk.records.len()).sum(), SeqCst);
            Ok(chunks)
        });
        Self { shop, letters: Letters::new(log.inner.clone()), log, read }
    }

    /// Returns the number of records read from the park log.
    fn run(&self) -> usize {
        self.read.store(0, SeqCst);
        self.shop.run(Policy::park(self.log.clone())).unwrap();
        self.read.load(SeqCst)
    }

    #[track_caller]
    fn assert_short_restart(&self) {
        let read = self.run();
        assert!(read <= READ_MAX, "{read} records were read");
    }

    #[track_caller]
    fn assert_redrive(&self, group: &str, records: u32) {
        self.shop.fix_handler();
        block_on(self.letters.redrive(group)).unwrap();
        self.run();
        assert_eq!(self.shop.done_of(group), numbers(records));
    }
}

fn numbers(records: u32) -> Vec<String> {
    (0..records).map(|n| n.to_string()).collect()
}

#[test]
fn a_restart_reads_as_little_for_any_number_of_parked_or_redriven_records() {
    for records in [300, 1500] {
        let parked = Parked::new(records);
        parked.run();
        parked.assert_short_restart();
        parked.shop.send(records..records + 1);
        parked.assert_short_restart();
        for group in ["a", "b"] {
            parked.assert_redrive(group, records + 1);
            parked.assert_short_restart();
        }
    }
}

#[test]
fn a_running_consumer_writes_summaries_for_the_restart_after_a_crash() {
    let mut parked = Parked::new(500);
    let (shop, own) = (&parked.shop, parked.shop.clone());
    let run = shop.builder(Policy::park(parked.log.clone())).run(move |it| own.clone().handle(it));
    shop.world.block_on(async { drop(select(pin!(run), pin!(shop.world.sleep(ms(9000)))).await) });
    parked.shop.world = Virtual::new();
    parked.assert_short_restart();
    parked.assert_redrive("a", 500);
}

#[test]
fn a_group_continues_where_its_redrive_failed() {
    for bad in ["a:0", "a:3", "a:200"] {
        let parked = Parked::new(300);
        parked.run();
        parked.shop.break_at(&[bad]);
        block_on(parked.letters.redrive("a")).unwrap();
        parked.run();
        // This claim may have to read the letters.
        parked.run();
        parked.assert_short_restart();
        parked.assert_redrive("a", 300);
    }
}

#[test]
fn a_reset_retires_summarized_letters() {
    let parked = Parked::new(100);
    parked.run();
    let store = &parked.shop.store;
    let key = &block_on(store.list()).unwrap().remove(0);
    let (epoch, _) = block_on(store.claim(key, Epoch::FIRST, None)).unwrap().unwrap();
    block_on(store.commit(&[Commit { key, epoch, progress: &Progress::at(Offset::ZERO) }]))
        .unwrap();
    parked.shop.fix_handler();
    parked.run();
    assert_eq!(parked.shop.done_of("a"), numbers(100));
    assert_eq!(parked.shop.letters(&parked.log.inner), [""; 0]);
}

#[test]
fn a_summary_hides_no_loss() {
    let parked = Parked::new(100);
    parked.run();
    let (partition, first) = block_on(parked.letters.show("a")).unwrap()[0].0;
    parked.log.inner.trim(partition, first.after()).unwrap();
    assert_eq!(parked.shop.run(Policy::park(parked.log)).unwrap_err().kind(), ErrorKind::Trimmed);
}
