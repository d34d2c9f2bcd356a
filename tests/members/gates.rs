//! Pauses, outages and limits at random moments, beside rebalances, parking and redrives.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession::backend::Runtime;
use procession::{
    CircuitBreaker, Failure, Handle, Letters, LogId, Partition, PartitionId, Policy, Turn,
};
use procession_memory::MemoryLog;

use crate::support::{Effects, Virtual, fill, round_robin};

const PARTITIONS: u32 = 4;
const GROUPS: usize = 30;
const RECORDS: usize = 900;

#[derive(Clone)]
struct Scenario {
    world: Virtual,
    log: MemoryLog,
    parked: MemoryLog,
    effects: Effects,
    is_down: Arc<AtomicBool>,
    random: Arc<Mutex<fastrand::Rng>>,
}

impl Scenario {
    fn below(&self, end: usize) -> usize {
        self.random.lock().unwrap().usize(..end)
    }

    async fn sleep_below(&self, millis: usize) {
        self.world.sleep(Duration::from_millis(self.below(millis) as u64)).await;
    }

    async fn handle(self, turn: Turn) -> Result<(), Failure> {
        self.sleep_below(100).await;
        if self.is_down.load(Ordering::SeqCst) {
            return Err([Failure::transient, Failure::unavailable][self.below(2)]("down"));
        }
        if !turn.is_redriven() && self.below(100) == 0 {
            return Err(Failure::permanent("rejected"));
        }
        self.effects.add(&turn);
        Ok(())
    }

    fn join(&self) -> Handle {
        let builder = self.log.subscribe("test").runtime(self.world.clone()).workers(2).seed(1);
        let builder = builder.concurrency(8).circuit_breaker(CircuitBreaker::default());
        let consumer = builder.on_exhausted(Policy::park(self.parked.clone())).build().unwrap();
        let (handle, this) = (consumer.handle(), self.clone());
        self.world.spawn(Box::pin(async move {
            consumer.run(move |turn| this.clone().handle(turn)).await.unwrap();
        }));
        handle
    }

    async fn step(&self, members: &mut Vec<Handle>) {
        let member = members[self.below(members.len())].clone();
        let group = format!("g{}", self.below(GROUPS));
        let partition = partition(self.below(PARTITIONS as usize) as u32);
        match self.below(8) {
            0 => _ = member.resume() || member.pause(),
            1 => _ = member.resume_partition(partition) || member.pause_partition(partition),
            2 => _ = member.resume_group(&*group) || member.pause_group(&*group),
            3 => member.set_concurrency(1 + self.below(12)).unwrap(),
            4 => _ = self.is_down.fetch_xor(true, Ordering::SeqCst),
            5 => _ = Letters::new(self.parked.clone()).redrive_all().await.unwrap(),
            6 if members.len() > 1 => {
                let asked = self.world.elapsed();
                assert_eq!(members.swap_remove(self.below(members.len())).shutdown().await, 0);
                assert!(self.world.elapsed() - asked < Duration::from_secs(1), "a slow shutdown");
            }
            _ if members.len() < 3 => members.push(self.join()),
            _ => {}
        }
    }
}

fn partition(number: u32) -> PartitionId {
    PartitionId::new(LogId::new(0), Partition::new(number))
}

#[test]
fn random_pauses_and_outages_lose_repeat_and_reorder_nothing() {
    for seed in 0..25 {
        println!("seed {seed}");
        let it = Scenario {
            world: Virtual::new(),
            log: MemoryLog::new(PARTITIONS),
            parked: MemoryLog::new(1),
            effects: Effects::default(),
            is_down: Arc::default(),
            random: Arc::new(Mutex::new(fastrand::Rng::with_seed(seed))),
        };
        it.world.block_on(async {
            fill(it.log.clone(), round_robin(GROUPS, RECORDS)).await;
            let mut members = vec![it.join()];
            for _ in 0..80 {
                it.sleep_below(300).await;
                it.step(&mut members).await;
            }
            it.is_down.store(false, Ordering::SeqCst);
            for member in &members {
                member.resume();
                (0..PARTITIONS).for_each(|number| _ = member.resume_partition(partition(number)));
                (0..GROUPS).for_each(|number| _ = member.resume_group(format!("g{number}")));
            }
            // The first round handles or parks everything, and the second redrives what is parked.
            for _ in 0..2 {
                it.world.sleep(Duration::from_secs(120)).await;
                Letters::new(it.parked.clone()).redrive_all().await.unwrap();
            }
            it.world.sleep(Duration::from_secs(120)).await;
        });
        assert_eq!(it.effects.assert_ordered_and_complete(RECORDS), 0);
    }
}
