//! Seeded runs with resizes, restarts and failures.

use super::*;

#[test]
fn members_that_come_and_go_keep_order_through_resizes_under_backlog() {
    for seed in 0..scale("PROCESSION_SEEDS", 8) {
        println!("seed {seed}");
        resize_at_random(seed, false);
        // This takes several seconds.
        if seed % 8 == 1 {
            resize_at_random(seed, true);
        }
    }
}

/// Three members restart, crash, retry and park, while the log goes from 4 to 6 to 16 to 3 partitions.
/// An `outage` parks so many groups at first that their successors are parked too.
fn resize_at_random(seed: u64, outage: bool) {
    let groups: u32 = if outage { 100 } else { 40 };
    let random = std::cell::RefCell::new(fastrand::Rng::with_seed(seed));
    let below = |limit: u64| random.borrow_mut().u64(..limit);
    let (site, parked, ledger) =
        (Site::new(4), MemoryLog::new(if outage { 32 } else { 2 }), Ledger::default());
    let (world, letters) = (&site.world, Letters::new(parked.clone()));
    let (budget, batch) = ([48, 400, 100_000][below(3) as usize], 1 + 3 * below(2) as u32);
    let crashes = seed % 2 == 1;
    let handler = async |turn: Turn| {
        let running = ledger.begin(&turn);
        world.sleep(ms(below(40))).await;
        match below(60) {
            _ if outage && world.elapsed() < ms(15_000) => {
                return Err(Failure::permanent("outage"));
            }
            0 => return Err(Failure::permanent("parked")),
            1 | 2 => return Err(Failure::transient("retried")),
            _ => running.done(&turn),
        }
        Ok(())
    };
    let is_over = AtomicBool::new(false);
    let member = async || {
        while !is_over.load(Ordering::SeqCst) {
            let builder = site.member().seed(seed).budget(Budget::new(budget, 1 << 20));
            let builder = builder.batch(batch, ms(0)).retry(Retry::unlimited());
            let consumer = builder.on_exhausted(Policy::park(parked.clone())).build().unwrap();
            let handle = consumer.handle();
            let mut run = Box::pin(consumer.run_local(&handler));
            let lifetime = std::pin::pin!(world.sleep(ms(200 + below(4_000))));
            if let futures::future::Either::Left((result, _)) =
                futures::future::select(&mut run, lifetime).await
            {
                panic!("stopped: {result:?}");
            }
            if !crashes || below(2) == 0 {
                handle.request_shutdown();
                run.await.unwrap();
            }
        }
    };
    let script = async {
        let mut sent = 0;
        for count in [4, 6, 16, 3] {
            site.log.resize(count).await.unwrap();
            for _ in 0..3 {
                let more = if outage { 1 } else { 1 + below(6) as u32 };
                site.send(0..groups, sent..sent + more).await;
                sent += more;
                world.sleep(ms(below(150))).await;
            }
        }
        if outage {
            world.sleep(ms(15_000)).await;
            let parts = letters.list().await.unwrap().len();
            assert!(parts > groups as usize, "no successor was parked");
        }
        while ledger.done() < (sent * groups) as usize {
            assert!(world.elapsed() < ms(3_600_000), "stuck at {} records", ledger.done());
            world.sleep(ms(1_000)).await;
            letters.redrive_all().await.unwrap();
        }
        is_over.store(true, Ordering::SeqCst);
    };
    world.block_on(join(script, join_all([member(), member(), member()])));
    assert!(crashes || ledger.repeats() == 0, "{} repeats without a crash", ledger.repeats());
}
