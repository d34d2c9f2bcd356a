//! Retention and tenant commands that race with traffic and kills.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use procession::backend::CleanupPolicy;
use procession::dead_letter::Letter;
use procession::{
    Appending, Batch, Budget, Chunk, Error, ErrorKind, Letters, Log, LogInfo, OffsetStore,
    Partition, Policy, Position, Version, Want, Warning,
};
use procession_memory::MemoryLog;

use crate::shop::{Shop, ms};
use crate::support::{fill, scale};
use crate::tenants::with_tenants;

/// A log whose retention removes each record as soon as its store allows.
#[derive(Clone)]
struct Expiring(MemoryLog);

impl Expiring {
    async fn trim(&self) {
        let store = self.0.store();
        for key in store.list().await.unwrap() {
            self.0.trim(key.partition, store.read(&key).await.unwrap().unwrap().next).unwrap();
        }
    }

    async fn letters_left(&self) -> usize {
        let from = self.0.ends(Position::Earliest).await.unwrap()[0];
        let all = [Want { partition: Partition::new(0), from, max: Budget::MAX }];
        let chunks = self.0.read(&all, Budget::MAX).await.unwrap();
        chunks.iter().flat_map(|it| &it.records).filter_map(Letter::read).count()
    }
}

#[async_trait]
impl Log for Expiring {
    fn info(&self) -> Arc<LogInfo> {
        self.0.info()
    }
    fn cleanup_policy(&self) -> CleanupPolicy {
        let mut policy = CleanupPolicy::default();
        (policy.retain_for, policy.keeps_unfinished) = (Some(Duration::ZERO), true);
        policy
    }
    fn own_store(&self) -> Option<Arc<dyn OffsetStore>> {
        Some(Arc::new(self.0.store()))
    }
    fn append(&self, batch: Batch) -> Appending {
        self.0.append(batch)
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.trim().await;
        self.0.read(wants, max).await
    }
    async fn ends(&self, at: Position) -> Result<Vec<procession::Offset>, Error> {
        self.0.ends(at).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.changed(seen).await
    }
}

/// Runs a consumer under traffic, failures and redrives, and kills it. Returns the number of records per key.
async fn run_and_kill(
    shop: &Shop,
    log: &Expiring,
    mut sent: u32,
    random: &mut fastrand::Rng,
) -> u32 {
    let own = shop.clone();
    let builder = with_tenants(shop.builder(Policy::park(log.clone()))).commit_every(ms(700));
    let run = builder.run(move |turn| own.clone().handle(turn));
    let traffic = async {
        for _ in 0..random.u32(1..8) {
            shop.world.sleep(ms(random.u64(..900))).await;
            let bad = format!("{}:{sent}", ["a", "b", "c", "none"][random.usize(..4)]);
            shop.break_at(&[&bad]);
            fill(shop.log.clone(), ["a", "b", "c"].map(|key| (key.to_owned(), sent.to_string())))
                .await;
            sent += 1;
            let tenant = Letters::new(log.clone()).of_tenant(["acme", "other"][random.usize(..2)]);
            if let Err(error) = tenant.redrive_all().await {
                assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
            }
        }
        shop.world.sleep(ms(random.u64(..60))).await;
    };
    if let Either::Left((result, _)) = select(Box::pin(run), pin!(traffic)).await {
        panic!("the consumer has stopped: {result:?}");
    }
    sent
}

#[test]
fn nothing_is_lost_or_reordered_and_everything_expires_in_the_end() {
    for seed in 0..scale("PROCESSION_SEEDS", 40) {
        println!("seed {seed}");
        let (random, log) = (&mut fastrand::Rng::with_seed(seed), Expiring(MemoryLog::new(1)));
        let mut shops = [(Shop::new(&["a:1"]), 3), (Shop::new(&[]), 3)];
        for _ in 0..10 {
            let (shop, sent) = &mut shops[random.usize(..2)];
            *sent = shop.world.block_on(run_and_kill(shop, &log, *sent, random));
        }
        for (shop, sent) in &shops {
            shop.fix_handler();
            // The crash guard may park a record in the first run.
            for _ in 0..2 {
                shop.world.block_on(Letters::new(log.clone()).redrive_all()).unwrap();
                shop.run_with(with_tenants(shop.builder(Policy::park(log.clone())))).unwrap();
            }
            for key in ["a", "b", "c"] {
                let done: Vec<u32> =
                    shop.done_of(key).iter().map(|it| it.parse().unwrap()).collect();
                // A kill repeats records, each with its successors.
                assert!(done.windows(2).all(|pair| pair[1] <= pair[0] + 1), "{key}: {done:?}");
                assert_eq!((done[0], done[done.len() - 1] + 1), (0, *sent), "{key}: {done:?}");
            }
            let is_about_retention = |it: &Warning| matches!(it, Warning::DeadLettersLost { .. });
            assert!(!shop.warnings.lock().unwrap().iter().any(is_about_retention));
        }
        let world = &shops[0].0.world;
        world.block_on(log.trim());
        assert_eq!(world.block_on(log.letters_left()), 0);
    }
}
