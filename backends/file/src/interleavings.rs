//! The writer's thread, and those who append and wait, at every moment. Run by
//! `scripts/interleavings` alone; see `core/src/interleavings.rs`, which says what shuttle sees.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{Durability, Outcome, Receipts};
use shuttle::future::block_on;
use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::{Config, Runner, thread};

use crate::append::write_group::{Entry, Fate, Round};
use crate::sync::Mutex;
use crate::worker::{Bell, Pace, Worker, run};

/// Half of the schedules by chance, half by PCT; `PROCESSION_SCHEDULES` is a number of per cent.
fn explore(schedules: usize, test: fn()) {
    let percent = std::env::var("PROCESSION_SCHEDULES");
    let percent = percent.map_or(100, |text| text.parse().expect("a number of per cent"));
    let each = (schedules * percent / 200).max(1);
    println!("{each} random schedules, {each} by PCT; a failing one is printed");
    go(RandomScheduler::new(each), test);
    go(PctScheduler::new(3, each), test);
}

fn go(scheduler: impl Scheduler + 'static, test: fn()) {
    let mut config = Config::new();
    config.stack_size = 256 << 10;
    config.silence_warnings = true;
    config.ungraceful_shutdown_config.immediately_return_on_panic = true;
    Runner::new(scheduler, config).run(test);
}

/// What two threads append, what was taken of it, and the bell between.
#[derive(Default)]
struct Desk {
    bell: Bell,
    held: Mutex<VecDeque<u32>>,
}

/// Takes one thing a step, and stops behind the fourth.
struct Takes {
    desk: Arc<Desk>,
    taken: Vec<u32>,
}

impl Worker for Takes {
    fn step(&mut self) -> Pace {
        match self.desk.held.lock().unwrap().pop_front() {
            Some(number) => self.taken.push(number),
            None => return Pace::Idle(None),
        }
        if self.taken.len() == 4 { Pace::Stop } else { Pace::More }
    }
}

/// Goal: a worker that goes to sleep hears of what came meanwhile. Method: two threads bring two
/// things each and ring; a ring that is not heard is a deadlock.
#[test]
fn a_ring_while_the_worker_goes_to_sleep_is_heard() {
    explore(10_000, || {
        let desk = Arc::new(Desk::default());
        let worker = {
            let desk = Arc::clone(&desk);
            thread::spawn(move || {
                let takes = Takes { desk: Arc::clone(&desk), taken: Vec::new() };
                run(takes, &desk.bell, Duration::ZERO);
            })
        };
        let bring = |desk: &Desk, number: u32| {
            desk.held.lock().unwrap().push_back(number);
            desk.bell.ring();
        };
        let other = {
            let desk = Arc::clone(&desk);
            thread::spawn(move || (0..2).for_each(|number| bring(&desk, number)))
        };
        (2..4).for_each(|number| bring(&desk, number));
        other.join().unwrap();
        worker.join().unwrap();
    });
}

/// Goal: whoever asks for a receipt while the round is resolved is told. Method: two appends of one
/// round wait on their threads while a third resolves it.
#[test]
fn whoever_asks_while_a_round_is_resolved_gets_its_own_receipt() {
    explore(10_000, || {
        let round = Arc::new(Round::default());
        let waits: Vec<_> = (0..2)
            .map(|first: u32| {
                let round = Arc::clone(&round);
                thread::spawn(move || {
                    let outcomes = block_on(poll_fn(|cx| round.poll(first, 1, cx)));
                    let outcome = outcomes.into_iter().next().unwrap();
                    let Outcome::Stored(receipt) = outcome else { panic!("{outcome:?}") };
                    assert_eq!(receipt.offset.get(), 7 + u64::from(first));
                })
            })
            .collect();
        let entry = |number: u64| Entry { offset: 7 + number, sequence: 0, partition: 0, at: 0 };
        round.resolve(Fate::Stored(vec![entry(0), entry(1)], Durability::Synced));
        waits.into_iter().for_each(|wait| wait.join().unwrap());
    });
}
