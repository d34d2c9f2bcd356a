//! A healthy tenant beside many whose calls hang.

use std::cell::RefCell;
use std::time::Duration;

use procession::{CircuitBreaker, Failure, Retry, Turn};
use procession_memory::MemoryLog;

use crate::common::{ms, run_during};
use crate::support::{Virtual, fill};

const TIMEOUT: Duration = Duration::from_secs(25);
const RECORDS: usize = 600;

/// Every 20th record of the healthy tenant fails once, after this time. Returns the delays of its other records.
fn delays(fails_after: Duration, sent_every: Duration) -> Vec<Duration> {
    let (world, log) = (Virtual::new(), MemoryLog::new(2));
    let sent_at = RefCell::new(Vec::new());
    let delays = RefCell::new(Vec::new());
    let handler = async |turn: Turn| {
        let Ok(number) = str::from_utf8(turn.payload()).unwrap().parse::<usize>() else {
            return std::future::pending().await;
        };
        if number % 20 != 19 {
            delays.borrow_mut().push(world.elapsed() - sent_at.borrow()[number]);
        } else if turn.attempt() == 1 {
            world.sleep(fails_after).await;
            return Err(Failure::transient("500"));
        }
        world.sleep(ms(50)).await;
        Ok(())
    };
    let builder = (log.subscribe("test").runtime(world.clone()).seed(1))
        .concurrency(64)
        .circuit_breaker(CircuitBreaker::default())
        .retry(Retry::unlimited())
        .turn_timeout(TIMEOUT)
        .drain_within(ms(1))
        .tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()));
    run_during(&world, builder, handler, async |_| {
        let hung = (0..300).map(|n| (format!("hung{}/{n}", n % 100), "hangs".to_owned()));
        fill(log.clone(), Vec::from_iter(hung)).await;
        // Each tenant must hang once before the consumer can know that.
        world.sleep(4 * TIMEOUT).await;
        for number in 0..RECORDS {
            sent_at.borrow_mut().push(world.elapsed());
            fill(log.clone(), vec![(format!("healthy/{number}"), number.to_string())]).await;
            world.sleep(sent_every).await;
        }
        world.sleep(4 * TIMEOUT).await;
    });
    delays.take()
}

#[test]
fn a_rare_slow_failure_does_not_make_a_healthy_tenant_wait_with_the_hung_ones() {
    for (fails_after, sent_every) in
        [(ms(1_200), ms(200)), (ms(1_200), ms(2_000)), (TIMEOUT, ms(2_000))]
    {
        let delays = delays(fails_after, sent_every);
        let late = delays.iter().filter(|it| **it > ms(5_000)).count();
        assert_eq!((delays.len(), late), (RECORDS / 20 * 19, 0), "{fails_after:?}, {sent_every:?}");
    }
}
