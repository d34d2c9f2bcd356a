//! Records that are dated in the future wait for the delay, and no longer.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, UNIX_EPOCH};

use procession::{
    Budget, ConsumerBuilder, Failure, Handle, Letters, Log, Policy, Record, Timestamp, Turn,
};
use procession_memory::MemoryLog;

use super::{HOUR, Site};
use crate::common::{ms, run_during};
use crate::support::hooked::Hooked;

const DAY: Duration = Duration::from_secs(24 * 3_600);

impl Site {
    /// A log whose clock was a day ahead for one send, and whose time therefore stands still.
    fn after_a_clock_jump() -> Self {
        let (site, is_ahead) = (Self::new(1), Arc::new(AtomicBool::new(true)));
        let (world, flag) = (site.world.clone(), Arc::clone(&is_ahead));
        let clock = move || UNIX_EPOCH + world.elapsed() + DAY * u32::from(flag.load(SeqCst));
        let site = Self { log: MemoryLog::builder().clock(clock).build().unwrap(), ..site };
        site.world.block_on(site.send_now("first"));
        is_ahead.store(false, SeqCst);
        site
    }

    /// A consumer for which, as on Kafka, the producers of the keys `ahead…` set a later log time.
    fn with_producers_ahead(&self, by: Duration) -> ConsumerBuilder {
        let log = Hooked::new(self.log.clone()).on_read(async move |log, wants, max| {
            let mut chunks = log.read(&wants, max).await?;
            for stored in chunks.iter_mut().flat_map(|chunk| &mut chunk.records) {
                if stored.key().unwrap().to_string().starts_with("ahead") {
                    let time = stored.log_time.as_millis() + by.as_millis() as i64;
                    stored.log_time = Timestamp::from_millis(time);
                }
            }
            Ok(chunks)
        });
        let builder = ConsumerBuilder::new("test", log, self.store.clone());
        builder.runtime(self.world.clone()).workers(1).progress_bytes_max(3_000)
    }

    /// The payload is the true time of the send.
    #[expect(clippy::future_not_send, reason = "the virtual runtime has one thread")]
    async fn send_now(&self, key: &str) {
        let record = Record::new(key.to_owned(), self.world.elapsed().as_millis().to_string());
        procession::Producer::new(self.log.clone()).send(record).await.unwrap();
    }

    /// Runs the consumer, and returns for how long each record has really waited.
    fn waits(&self, builder: ConsumerBuilder, script: impl AsyncFnOnce(&Handle)) -> Vec<Duration> {
        let handler = |turn: Turn| {
            let sent = std::str::from_utf8(turn.record().payload()).unwrap();
            self.ages.borrow_mut().push(self.world.elapsed() - ms(sent.parse().unwrap()));
            ready(Ok(()))
        };
        run_during(&self.world, builder, handler, script);
        self.ages.take()
    }
}

/// Asserts that no record was early, and none later than 3 % of the delay or 2 s.
#[track_caller]
fn assert_waited(waits: &[Duration], count: usize, delay: Duration) {
    let on_time = delay..=delay + (delay * 3 / 100).max(ms(2_000));
    assert_eq!(waits.len(), count, "{delay:?}");
    assert_eq!(waits.iter().find(|wait| !on_time.contains(wait)), None, "{delay:?}");
}

#[test]
fn records_wait_only_for_the_delay_after_the_logs_clock_was_a_day_ahead() {
    for (delay, keys) in [(ms(1_000), 5), (HOUR, 5), (HOUR, 400)] {
        let site = Site::after_a_clock_jump();
        // Far more records wait than fit into the budget.
        let builder = site.builder().budget(Budget::new(40, 1 << 20)).delay_by(delay);
        let waits = site.waits(builder, async |_| {
            for number in 0..400 {
                site.send_now(&format!("g{}", number % keys)).await;
                site.world.sleep(delay / 200).await;
            }
            site.world.sleep(delay * 2 + ms(2_000)).await;
        });
        assert_waited(&waits, 401, delay);
    }
}

#[test]
fn a_backlog_with_future_dates_waits_for_one_delay_after_a_restart() {
    let site = Site::after_a_clock_jump();
    (0..400).for_each(|number| site.world.block_on(site.send_now(&format!("g{number}"))));
    let builder = || site.builder().budget(Budget::new(40, 1 << 20)).delay_by(HOUR);
    assert_eq!(site.waits(builder(), async |_| site.world.sleep(ms(5_000)).await), []);
    let waits = site.waits(builder(), async |_| site.world.sleep(HOUR * 2).await);
    assert_waited(&waits, 401, HOUR);
}

#[test]
fn thousands_of_keys_with_future_dates_do_not_delay_the_records_between_them() {
    for (delay, ahead) in [(ms(3_000), ms(300_000)), (ms(60_000), ms(30_000))] {
        let site = Site::new(1);
        let builder = site.with_producers_ahead(ahead).delay_by(delay);
        let waits = site.waits(builder, async |_| {
            for number in 0..3_000 {
                site.send_now(&format!("good{number}")).await;
                site.send_now(&format!("ahead{number}")).await;
                site.world.sleep(delay / 6_000).await;
            }
            site.world.sleep(delay * 2 + ms(2_000)).await;
        });
        assert_waited(&waits, 6_000, delay);
    }
}

#[test]
fn a_parked_record_with_a_future_date_is_redriven_after_the_delay() {
    let (site, parked) = (Site::after_a_clock_jump(), MemoryLog::new(1));
    let builder = || site.builder().on_exhausted(Policy::park(parked.clone()));
    let fails = async |_| Err(Failure::permanent("closed"));
    site.world.block_on(builder().until_end().run_local(fails)).unwrap();
    let waits = site.waits(builder().delay_by(HOUR), async |_| {
        site.world.sleep(ms(1_000)).await;
        Letters::new(parked.clone()).redrive_all().await.unwrap();
        site.world.sleep(HOUR * 2).await;
    });
    assert_waited(&waits, 1, HOUR);
}
