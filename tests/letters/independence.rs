//! A redriven key that is slow or stuck delays only itself.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use procession::{ConsumerBuilder, Failure, Letters, Log, Policy, Retry, Turn};
use procession_memory::MemoryLog;
use procession_testkit::CountAttempts;

use crate::shop::ms;
use crate::support::hooked::Hooked;
use crate::support::{Effects, Ledger, Virtual, fill, round_robin};

/// What the turns of the keys `gN` do.
#[derive(Clone, Copy, Debug)]
enum Noise {
    Slow,
    /// From the record with this number on.
    Hangs(u64),
    BacksOff(u64),
}

struct Site {
    world: Virtual,
    log: MemoryLog,
    parked: MemoryLog,
    reads: Arc<AtomicU64>,
    effects: Effects,
    ledger: Ledger,
}

fn numbered(key: &str, numbers: Range<usize>) -> impl Iterator<Item = (String, String)> + use<> {
    let key = key.to_owned();
    numbers.map(move |number| (key.clone(), number.to_string()))
}

impl Site {
    fn new(partitions: u32) -> Self {
        let (log, parked) = (MemoryLog::new(partitions), MemoryLog::new(1));
        let (reads, effects, ledger) = Default::default();
        Self { world: Virtual::new(), log, parked, reads, effects, ledger }
    }

    fn builder(&self) -> ConsumerBuilder {
        let reads = Arc::clone(&self.reads);
        let parked = Hooked::new(self.parked.clone()).on_read(async move |log, wants, max| {
            let chunks = log.read(&wants, max).await?;
            // The reads of the listener, which have only control records, do not count.
            let mut records = chunks.iter().flat_map(|chunk| &chunk.records);
            reads.fetch_add(
                records.any(|it| procession::dead_letter::Letter::read(it).is_some()).into(),
                Relaxed,
            );
            Ok(chunks)
        });
        let builder =
            self.log.subscribe("test").count_attempts().runtime(self.world.clone()).workers(1);
        builder.on_exhausted(Policy::park(parked)).drain_within(ms(1))
    }

    fn park(&self, records: impl Iterator<Item = (String, String)>) {
        self.world.block_on(fill(self.log.clone(), records));
        let fail = async |_| Err::<(), _>(Failure::permanent("down"));
        self.world.block_on(self.builder().until_end().run_local(fail)).unwrap();
    }

    /// Parks each run of records behind the previous one.
    fn park_in_turn(&self, runs: impl Iterator<Item = impl Iterator<Item = (String, String)>>) {
        let consumer = self.builder().build().unwrap();
        let handle = consumer.handle();
        let script = async {
            for records in runs {
                fill(self.log.clone(), records).await;
                self.world.sleep(ms(1_000)).await;
            }
            handle.request_shutdown();
        };
        let run = consumer.run_local(async |_| Err::<(), _>(Failure::permanent("down")));
        self.world.block_on(futures::future::join(run, script)).0.unwrap();
    }

    async fn handle(&self, turn: Turn, noise: Noise) -> Result<(), Failure> {
        let running = self.ledger.begin(&turn);
        let number: u64 = str::from_utf8(turn.payload()).unwrap().parse().unwrap();
        let is_noisy = turn.group().unwrap().as_ref().starts_with(b"g");
        match noise {
            Noise::Hangs(from) if is_noisy && from <= number => std::future::pending().await,
            Noise::BacksOff(from) if is_noisy && from <= number => {
                return Err(Failure::transient("down"));
            }
            _ => self.world.sleep(ms(8)).await,
        }
        running.done(&turn);
        self.effects.add(&turn);
        Ok(())
    }

    fn run(&self, noise: Noise, script: impl Future<Output = ()>) {
        let consumer = self.builder().retry(Retry::unlimited()).build().unwrap();
        let handle = consumer.handle();
        let script = async {
            self.world.sleep(ms(100)).await;
            script.await;
            handle.request_shutdown();
        };
        let run = consumer.run_local(|turn| self.handle(turn, noise));
        self.world.block_on(futures::future::join(run, script)).0.unwrap();
    }

    fn letters(&self) -> Letters {
        Letters::new(self.parked.clone())
    }

    async fn done_after(&self, wait: Duration, key: &str) -> usize {
        self.world.sleep(wait).await;
        self.effects.all().iter().filter(|it| it.0 == key).count()
    }
}

const NOISES: [Noise; 5] =
    [Noise::Slow, Noise::Hangs(0), Noise::Hangs(20), Noise::BacksOff(0), Noise::BacksOff(20)];

#[test]
fn a_short_key_is_redriven_and_resumes_at_once_behind_a_long_one() {
    for noise in NOISES {
        for is_later in [false, true] {
            let site = Site::new(1);
            site.park(numbered("g0", 0..8_000));
            site.park(numbered("quiet", 0..2));
            site.run(noise, async {
                if is_later {
                    site.letters().redrive("g0").await.unwrap();
                    site.world.sleep(ms(1_000)).await;
                    site.letters().redrive("quiet").await.unwrap();
                } else {
                    site.letters().redrive_all().await.unwrap();
                }
                site.world.sleep(ms(1)).await;
                fill(site.log.clone(), numbered("quiet", 2..3)).await;
                assert_eq!(site.done_after(ms(50), "quiet").await, 3, "{noise:?}, {is_later}");
            });
        }
    }
}

#[test]
fn hundreds_of_slow_or_stuck_keys_do_not_delay_the_redrive_of_another() {
    for noise in NOISES {
        // Each key that hangs keeps one of the 256 turns.
        let keys = if matches!(noise, Noise::Hangs(_)) { 200 } else { 500 };
        let site = Site::new(1);
        site.park(round_robin(keys, 100 * keys));
        site.park(numbered("quiet", 0..2).chain(numbered("long", 0..300)));
        site.run(noise, async {
            site.letters().redrive_all().await.unwrap();
            site.world.sleep(ms(1)).await;
            fill(site.log.clone(), numbered("quiet", 2..3)).await;
            assert_eq!(site.done_after(ms(100), "quiet").await, 3, "{noise:?}");
            assert_eq!(site.done_after(ms(4_000), "long").await, 300, "{noise:?}");
        });
    }
}

#[test]
fn stuck_keys_give_up_their_read_ahead_and_later_continue_in_order() {
    let site = Site::new(1);
    let keys: Vec<_> = (0..20).map(|number| format!("g{number}")).collect();
    site.park_in_turn(
        keys.iter().map(|key| numbered(key, 0..1_500)).chain([numbered("long", 0..2_000)]),
    );
    let recovers_at = site.world.elapsed() + ms(60_000);
    let consumer = site.builder().retry(Retry::unlimited()).build().unwrap();
    let handle = consumer.handle();
    let run = consumer.run_local(|turn| {
        let is_down = site.world.elapsed() < recovers_at;
        site.handle(turn, if is_down { Noise::BacksOff(0) } else { Noise::Slow })
    });
    let script = async {
        for key in keys.iter().map(String::as_str).chain(["long"]) {
            site.world.sleep(ms(100)).await;
            site.letters().redrive(key).await.unwrap();
        }
        assert_eq!(site.done_after(ms(17_000), "long").await, 2_000);
        site.world.sleep(ms(600_000)).await;
        handle.request_shutdown();
    };
    site.world.block_on(futures::future::join(run, script)).0.unwrap();
    assert_eq!(site.effects.assert_ordered_and_complete(32_000), 0);
}

#[test]
fn hung_turns_in_many_partitions_do_not_delay_a_redrive_in_another() {
    let site = Site::new(64);
    site.park(round_robin(30, 30).chain(numbered("quiet", 0..2)));
    site.run(Noise::Hangs(0), async {
        for key in (0..30).map(|number| format!("g{number}")) {
            site.letters().bypass(&*key).await.unwrap();
            site.world.sleep(ms(10)).await;
            // Its redrive waits for the turn of this record.
            fill(site.log.clone(), numbered(&key, 1..2)).await;
            site.world.sleep(ms(10)).await;
            site.letters().redrive(&*key).await.unwrap();
        }
        site.letters().redrive("quiet").await.unwrap();
        assert_eq!(site.done_after(ms(50), "quiet").await, 2);
    });
}

#[test]
fn the_reads_of_a_redrive_do_not_grow_with_the_number_of_keys() {
    const LETTERS: usize = 40_000;
    for keys in [2, 200, 5_000] {
        let site = Site::new(1);
        site.park(round_robin(keys, LETTERS));
        site.run(Noise::Slow, async {
            site.reads.store(0, Relaxed);
            site.letters().redrive_all().await.unwrap();
            let before = site.reads.load(Relaxed);
            site.world.sleep(ms(200_000)).await;
            let reads = site.reads.load(Relaxed) - before;
            println!("{keys} keys: {reads} reads");
            // One pass takes 40.
            assert!(reads <= 200, "{keys} keys: {reads} reads");
        });
        assert_eq!(site.effects.assert_ordered_and_complete(LETTERS), 0);
    }
}

#[test]
fn a_quick_redrive_of_skewed_keys_reads_its_letters_once() {
    const LETTERS: usize = 40_000;
    let (site, mut counts) = (Site::new(1), [0; 16]);
    // Each key has half as many records as the one before it.
    site.park((1..=LETTERS).map(|number| {
        let key = number.trailing_zeros() as usize;
        counts[key] += 1;
        (format!("g{key}"), (counts[key] - 1).to_string())
    }));
    let consumer = site.builder().build().unwrap();
    let handle = consumer.handle();
    let script = async {
        site.world.sleep(ms(100)).await;
        site.letters().redrive_all().await.unwrap();
        site.reads.store(0, Relaxed);
        site.world.sleep(ms(1_000)).await;
        handle.request_shutdown();
        site.reads.load(Relaxed)
    };
    let run = consumer.run_local(async |turn| {
        site.effects.add(&turn);
        Ok::<_, Failure>(())
    });
    let (summary, reads) = site.world.block_on(futures::future::join(run, script));
    summary.unwrap();
    assert_eq!(site.effects.assert_ordered_and_complete(LETTERS), 0);
    // One pass takes 40. The rest is for the summary afterwards.
    assert!(reads <= 65, "{reads} reads");
}
