//! Live seeks that meet a rebalance, a shutdown, another seek, a failing store or a turn that does not end.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use futures::StreamExt;
use futures::future::{join, join3, select};
use procession::Committed;
use procession::offsets::NotMoved;
use procession_memory::MemoryStore;

use super::live::{outcomes, record};
use super::*;
use crate::support::hooked::{Call, Hooked};
use crate::support::{Effects, Ledger};

const RECORDS: usize = 160;

/// A store call takes 4 ms and a turn 10 ms, so that a fault can hit every step of a seek.
struct Site {
    world: Virtual,
    log: MemoryLog,
    store: Hooked<MemoryStore>,
    ledger: Ledger,
    /// How often the first record of each partition has run.
    firsts: Mutex<[usize; 2]>,
}

impl Site {
    fn new() -> Self {
        let (world, log) = (Virtual::new(), log_of(2, round_robin(8, RECORDS)));
        let store = Hooked::new(MemoryStore::new());
        let store = store.delay(Call::Claim, &world, ms(4)).delay(Call::Commit, &world, ms(4));
        Self { world, log, store, ledger: Ledger::default(), firsts: Mutex::default() }
    }

    fn member(&self) -> ConsumerBuilder {
        builder(&self.world, &self.log).store(self.store.clone())
    }

    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        let running = self.ledger.begin(&turn);
        self.world.sleep(ms(10)).await;
        running.done(&turn);
        let number = turn.partition().number() as usize;
        self.firsts.lock().unwrap()[number] += usize::from(turn.offset() == Offset::ZERO);
        Ok(())
    }

    fn run(&self, script: impl AsyncFnOnce(&Handle)) {
        run_during(
            &self.world,
            self.member(),
            |turn| self.handle(turn),
            async |handle| {
                self.world.sleep(ms(106)).await;
                script(handle).await;
            },
        );
    }

    /// Finishes the log, and checks that exactly the partitions that were reported as moved were replayed.
    #[track_caller]
    fn assert_honoured(&self, outcomes: &[Result<(u64, u64), NotMoved>]) {
        self.world.block_on(self.member().until_end().run_local(|turn| self.handle(turn))).unwrap();
        assert_eq!(self.ledger.done(), RECORDS);
        for (outcome, runs) in outcomes.iter().zip(*self.firsts.lock().unwrap()) {
            let expected = 1 + usize::from(outcome.is_ok());
            assert!(runs == expected || *outcome == Err(NotMoved::Unknown), "{outcomes:?}: {runs}");
        }
        if outcomes.iter().all(|it| it.is_err_and(|reason| reason != NotMoved::Unknown)) {
            assert_eq!(self.ledger.repeats(), 0);
        }
    }
}

#[test]
fn a_rebalance_at_any_moment_of_a_seek_either_waits_for_it_or_is_reported() {
    let mut seen = Vec::new();
    for joins_after in 0..60 {
        let site = Site::new();
        let (second, mut result) = (site.member().build().unwrap(), Vec::new());
        site.run(async |handle| {
            let leaving = second.handle();
            let joins = async {
                site.world.sleep(ms(joins_after)).await;
                second.run_local(|turn| site.handle(turn)).await.unwrap();
            };
            let seek = async {
                site.world.sleep(ms(25)).await;
                result = outcomes(&handle.seek(SeekTo::Earliest).execute().await.unwrap());
                site.world.sleep(ms(100)).await;
                assert_eq!((handle.partitions().len(), leaving.partitions().len()), (1, 1));
                leaving.request_shutdown();
            };
            join(joins, seek).await;
        });
        site.assert_honoured(&result);
        seen.push(result.into_iter().find_map(Result::err));
    }
    seen.dedup();
    assert_eq!(seen, [Some(NotMoved::NotOwned), Some(NotMoved::Rebalancing), None]);
}

#[test]
fn a_shutdown_at_any_moment_of_a_seek_gives_no_false_answer() {
    let mut seen = Vec::new();
    for stops_after in 0..30 {
        let (site, mut result) = (Site::new(), Vec::new());
        site.run(async |handle| {
            let stop = async {
                site.world.sleep(ms(stops_after)).await;
                handle.request_shutdown();
            };
            result =
                outcomes(&join(handle.seek(SeekTo::Earliest).execute(), stop).await.0.unwrap());
        });
        site.assert_honoured(&result);
        seen.push(result[0].err());
    }
    seen.dedup();
    assert_eq!(seen, [Some(NotMoved::Stopped), Some(NotMoved::Unknown), None]);
}

#[test]
fn a_seek_whose_future_is_dropped_continues() {
    for dropped_after in 0..25 {
        let site = Site::new();
        site.run(async |handle| {
            let seek = handle.seek(SeekTo::Earliest);
            select(pin!(seek.execute()), pin!(site.world.sleep(ms(dropped_after)))).await;
            site.world.sleep(ms(1_000)).await;
            assert_eq!(site.ledger.done(), RECORDS);
            assert!(seek.dry_run().await.unwrap().is_complete());
        });
        site.assert_honoured(&[Ok((0, 0)); 2]);
    }
}

#[test]
fn of_two_seeks_at_once_the_second_is_refused() {
    for second_after in [0, 5, 10, 15] {
        let site = Site::new();
        site.run(async |handle| {
            let (seek, skip) = (handle.seek(SeekTo::Latest), handle.skip(FIRST, Offset::new(30)));
            let later = async {
                site.world.sleep(ms(second_after)).await;
                join(seek.execute(), skip.execute()).await
            };
            let (first, (second, skip)) =
                join(handle.seek(SeekTo::Earliest).execute(), later).await;
            assert!(first.unwrap().is_complete());
            assert_eq!(outcomes(&second.unwrap()), [Err(NotMoved::Busy); 2]);
            assert_eq!(outcomes(&skip.unwrap()), [Err(NotMoved::Busy)]);
        });
        site.assert_honoured(&[Ok((0, 0)); 2]);
    }
}

#[test]
fn a_seek_during_an_outage_of_the_store_fails_and_does_not_take_effect_later() {
    for call in [Call::Commit, Call::Claim] {
        let (mut site, is_down) = (Site::new(), Arc::new(AtomicBool::new(false)));
        let fails = Arc::clone(&is_down);
        site.store = site.store.fail_if(call, ErrorKind::Unavailable, move || fails.load(SeqCst));
        site.run(async |handle| {
            is_down.store(true, SeqCst);
            let report = handle.seek(SeekTo::Earliest).execute().await.unwrap();
            assert_eq!(outcomes(&report), [Err(NotMoved::Failed); 2]);
            assert!(report.partitions[0].detail.is_some());
            is_down.store(false, SeqCst);
            site.world.sleep(ms(3_000)).await;
            assert_eq!(site.ledger.done(), RECORDS);
        });
        site.assert_honoured(&[Err(NotMoved::Failed); 2]);
    }
}

#[test]
fn a_commit_without_an_acknowledgement_is_reported_as_unknown() {
    let mut site = Site::new();
    site.store = site.store.on_commit(|store, batch| {
        Box::pin(async move {
            let results = store.commit(batch).await?;
            let is_seek = batch.iter().all(|it| it.epoch.get() == 2);
            let lost = Committed::Unknown(Error::new(ErrorKind::Timeout, "commit"));
            Ok(if is_seek { vec![lost; batch.len()] } else { results })
        })
    });
    site.run(async |handle| {
        let report = handle.seek(SeekTo::Earliest).execute().await.unwrap();
        assert_eq!(outcomes(&report), [Err(NotMoved::Unknown); 2]);
    });
    site.assert_honoured(&[Ok((0, 0)); 2]);
}

#[test]
fn a_turn_that_cannot_be_cancelled_refuses_a_seek_but_not_its_skip_and_still_delays_a_handoff() {
    let (world, log, effects) = (Virtual::new(), log_of(1, round_robin(1, 3)), Effects::default());
    let consumer = builder(&world, &log).drain_within(ms(2_000)).build().unwrap();
    let (handle, mut deliveries) = (consumer.handle(), consumer.stream());
    let next = builder(&world, &log).until_end();
    world.block_on(async {
        let held = deliveries.next().await.unwrap().unwrap();
        let operator = async {
            let seek = handle.seek(SeekTo::Latest).execute().await.unwrap();
            assert_eq!(outcomes(&seek), [Err(NotMoved::NotDrained)]);
            assert!(seek.partitions[0].detail.as_ref().unwrap().contains("\"g0\" at offset 0"));
            let skip = handle.skip(FIRST, Offset::ZERO).execute().await.unwrap();
            assert!(skip.is_complete() && skip.skipped_turn_runs);
            world.sleep(ms(100)).await;
            handle.request_shutdown();
            world.sleep(ms(1_000)).await;
            assert_eq!((handle.partitions().len(), effects.len()), (1, 0));
            drop(held);
        };
        let first = async move { assert!(deliveries.next().await.is_none()) };
        let second = async {
            world.sleep(ms(3_050)).await;
            next.run_local(|turn| record(&world, &effects, turn)).await.unwrap();
        };
        join3(operator, first, second).await;
    });
    assert_eq!(effects.all().iter().map(|it| it.1).collect::<Vec<_>>(), [1, 2]);
}
