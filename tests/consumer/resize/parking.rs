//! Groups whose records were parked before a resize.

use super::*;

#[test]
fn successors_of_a_parked_group_wait_for_its_redrive_also_where_it_has_returned() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    let records = site.backlog(4, 3, &[2, 1]);
    let builder = site.member().on_exhausted(Policy::park(parked.clone()));
    let broken = AtomicBool::new(true);
    let handler = |turn| site.unless(broken.load(Ordering::SeqCst), turn);
    let summary = run_during(&site.world, builder, handler, async |handle| {
        site.world.sleep(ms(40_000)).await;
        assert_eq!((site.done("g1").len(), site.effects.len()), (0, 27));
        assert_eq!(site.waits().into_iter().filter(|parked| *parked).count(), 1);
        assert!(matches!(handle.explain("g1").unwrap().state, GroupState::AtBarrier(_)));
        broken.store(false, Ordering::SeqCst);
        assert_eq!(Letters::new(parked.clone()).redrive("g1").await.unwrap(), 3);
        site.world.sleep(ms(5_000)).await;
    });
    assert_eq!(site.effects.assert_ordered_and_complete(records), 0);
    assert_eq!(summary.records_parked, 3);
}

#[test]
fn until_end_reports_groups_behind_parked_records_and_finishes_them_after_a_redrive_or_discard() {
    for redrives in [true, false] {
        let (site, parked) = (Site::new(1), MemoryLog::new(1));
        site.backlog(4, 3, &[2, 1]);
        let member = || site.member().on_exhausted(Policy::park(parked.clone()));
        assert_eq!(site.run_to_end(member(), true).groups_blocked, 2);
        assert_eq!((site.effects.len(), site.waits()), (27, vec![true, false]));
        assert!(site.world.elapsed() < ms(5_000));
        let letters = Letters::new(parked.clone());
        match redrives {
            true => site.world.block_on(letters.redrive("g1")).unwrap(),
            false => site.world.block_on(letters.discard("g1")).unwrap(),
        };
        assert_eq!(site.run_to_end(member(), false).groups_blocked, 0);
        assert_eq!(site.done("g1"), (if redrives { 0 } else { 3 }..9).collect::<Vec<_>>());
    }
}

#[test]
fn a_parked_group_is_not_overtaken_after_its_records_were_trimmed() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    site.backlog(4, 3, &[]);
    let member = || site.member().on_exhausted(Policy::park(parked.clone()));
    site.run_to_end(member(), true);
    site.log.trim(Partition::new(0), Offset::new(12)).unwrap();
    site.world.block_on(site.log.resize(2)).unwrap();
    site.world.block_on(site.send(0..4, 3..5));
    assert_eq!(site.run_to_end(member(), true).groups_blocked, 1);
    assert_eq!((site.done("g1").len(), site.done("g3").len()), (0, 5));
    site.world.block_on(Letters::new(parked.clone()).redrive("g1")).unwrap();
    site.run_to_end(member(), false);
    assert!(site.done("g1").len() == 5 && site.done("g1").is_sorted());
}

#[test]
fn until_end_fails_when_records_behind_parked_groups_fill_the_budget() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    let odd = (1..80).step_by(2);
    let member = || {
        // Successors are parked only if the log names their predecessors.
        let log = Sampling { log: site.log.clone(), failures: AtomicU32::new(3) };
        let builder = site.configure(ConsumerBuilder::new("test", log, site.log.store()));
        let builder = builder.budget(Budget::new(400, 1 << 20)).isolated_groups_max(4);
        builder.on_exhausted(Policy::park(parked.clone()))
    };
    let run = || {
        let fails = async |_: Turn| Err::<(), _>(Failure::permanent("broken"));
        site.world.block_on(member().until_end().run_local(fails))
    };
    site.world.block_on(site.send(odd.clone(), 0..1));
    run().unwrap();
    site.world.block_on(site.log.resize(2)).unwrap();
    site.world.block_on(site.send(odd.clone(), 1..30));
    let error = run().unwrap_err();
    assert!(error.kind() == ErrorKind::Full && error.to_string().contains("parked"), "{error}");
    let is_report = |it: &Warning| matches!(it, Warning::IsolationFull { at_barrier: 40, .. });
    assert!(site.warnings.lock().unwrap().iter().any(is_report));
    for group in odd {
        site.world.block_on(Letters::new(parked.clone()).redrive(format!("g{group}"))).unwrap();
    }
    site.run_to_end(member(), false);
    assert_eq!(site.effects.assert_ordered_and_complete(40 * 30), 0);
}

/// Forty groups are parked in partition 0, and have many times the budget in the epochs of `counts`.
struct Outage {
    site: Site,
    parked: MemoryLog,
    /// The payload that fails.
    broken: Mutex<Option<&'static str>>,
    records: usize,
}

impl Outage {
    fn new(counts: &[u32]) -> Self {
        let (site, odd) = (Site::new(1), (1..80).step_by(2));
        site.world.block_on(site.send(odd.clone(), 0..1));
        let records = 40 * (1 + 30 * counts.len());
        let outage =
            Self { site, parked: MemoryLog::new(1), broken: Mutex::new(Some("0")), records };
        outage.run();
        for (epoch, count) in (0..).zip(counts) {
            let site = &outage.site;
            site.world.block_on(site.log.resize(*count)).unwrap();
            site.world.block_on(site.send(odd.clone(), 1 + 30 * epoch..31 + 30 * epoch));
        }
        outage.run();
        assert_eq!(outage.site.effects.len(), 0);
        *outage.broken.lock().unwrap() = None;
        outage
    }

    fn member(&self) -> ConsumerBuilder {
        let builder = self.site.member().budget(Budget::new(400, 1 << 20)).isolated_groups_max(4);
        builder.on_exhausted(Policy::park(self.parked.clone()))
    }

    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        if self.broken.lock().unwrap().is_some_and(|it| it.as_bytes() == turn.payload()) {
            return Err(Failure::permanent("broken"));
        }
        self.site.slowly(turn).await
    }

    fn run(&self) -> Summary {
        self.site.world.block_on(self.member().until_end().run_local(|it| self.handle(it))).unwrap()
    }

    fn letters(&self) -> Letters {
        Letters::new(self.parked.clone())
    }

    fn redrive_all(&self) {
        self.site.world.block_on(self.letters().redrive_all()).unwrap();
    }

    fn assert_finished(&self) {
        assert_eq!(self.site.effects.assert_ordered_and_complete(self.records), 0);
        assert!(self.site.world.block_on(self.letters().list()).unwrap().is_empty());
    }
}

#[test]
fn successors_of_many_parked_groups_are_parked_so_that_other_groups_run() {
    let (site, parked) = (Site::new(1), MemoryLog::new(1));
    let member = || {
        site.member()
            .budget(Budget::new(5_000, 64 << 20))
            .on_exhausted(Policy::park(parked.clone()))
    };
    site.world.block_on(site.send(0..800, 0..1));
    let fails = async |_: Turn| Err::<(), _>(Failure::permanent("broken"));
    site.world.block_on(member().until_end().run_local(fails)).unwrap();
    site.world.block_on(async {
        site.log.resize(4).await.unwrap();
        site.send(0..800, 1..16).await;
        site.send(1_000..2_000, 0..1).await;
    });
    site.run_to_end(member(), false);
    assert_eq!(site.effects.len(), 1_000);
    site.world.block_on(Letters::new(parked.clone()).redrive_all()).unwrap();
    site.run_to_end(member(), false);
    assert_eq!(site.effects.assert_ordered_and_complete(800 * 16 + 1_000), 0);
}

#[test]
fn a_redrive_of_a_key_keeps_its_order_through_all_its_partitions() {
    for counts in [&[2][..], &[2, 1], &[2, 1, 2, 6]] {
        let outage = Outage::new(counts);
        for group in (1..80).step_by(2) {
            outage.site.world.block_on(outage.letters().redrive(format!("g{group}"))).unwrap();
        }
        outage.run();
        outage.assert_finished();
    }
}

#[test]
fn a_redrive_across_partitions_continues_after_restarts() {
    let outage = Outage::new(&[2, 1]);
    outage.redrive_all();
    let mut restarts = 0;
    while outage.site.effects.len() < outage.records {
        run_during(
            &outage.site.world,
            outage.member(),
            |it| outage.handle(it),
            async |_| outage.site.world.sleep(ms(150)).await,
        );
        restarts += 1;
        assert!(restarts < 1_000);
    }
    assert!(restarts > 2);
    outage.assert_finished();
}

#[test]
fn a_failure_during_a_redrive_keeps_the_later_partitions_parked() {
    for (payload, done) in [("0", 0), ("10", 10), ("40", 40)] {
        let outage = Outage::new(&[2, 1]);
        *outage.broken.lock().unwrap() = Some(payload);
        outage.redrive_all();
        outage.run();
        assert_eq!(outage.site.effects.len(), 40 * done);
        *outage.broken.lock().unwrap() = None;
        outage.redrive_all();
        outage.run();
        outage.assert_finished();
    }
}

#[test]
fn a_command_for_only_the_later_partition_waits_and_is_reported() {
    for redrives in [true, false] {
        let outage = Outage::new(&[2]);
        let (site, letters) = (&outage.site, outage.letters());
        let mut parts = site.world.block_on(letters.list()).unwrap();
        parts.retain(|it| it.group == Some("g1".into()));
        match redrives {
            true => site.world.block_on(letters.redrive(&parts[1])).unwrap(),
            false => site.world.block_on(letters.discard(&parts[1])).unwrap(),
        };
        site.world.block_on(site.send(1..2, 31..32));
        outage.run();
        site.warnings.lock().unwrap().clear();
        run_during(
            &site.world,
            outage.member(),
            |it| outage.handle(it),
            async |_| {
                site.world.sleep(ms(5_000)).await;
                assert_eq!((site.effects.len(), site.waits()), (0, vec![true]));
                letters.redrive(&parts[0]).await.unwrap();
                site.world.sleep(ms(5_000)).await;
            },
        );
        assert_eq!(site.done("g1"), if redrives { (0..32).collect() } else { vec![0, 31] });
    }
}

#[test]
fn a_discard_covers_all_partitions_of_a_key() {
    let outage = Outage::new(&[2, 1]);
    let site = &outage.site;
    assert_eq!(site.world.block_on(outage.letters().discard("g1")).unwrap(), 61);
    site.world.block_on(site.send(1..2, 61..62));
    outage.run();
    assert_eq!((site.done("g1"), site.effects.len()), (vec![61], 1));
}

#[test]
fn successors_that_are_parked_just_after_a_command_run() {
    for command in ["redrive", "discard", "release"] {
        let outage = Outage::new(&[]);
        let (site, letters) = (&outage.site, outage.letters());
        site.world.block_on(site.log.resize(2)).unwrap();
        run_during(
            &site.world,
            outage.member(),
            |it| outage.handle(it),
            async |_| {
                // The operator's view of the park log is from before the successors were parked.
                let stale = letters.list().await.unwrap();
                site.send((1..80).step_by(2), 1..3).await;
                while letters.list().await.unwrap().len() == stale.len() {
                    site.world.sleep(ms(1)).await;
                }
                for entry in &stale {
                    let result = match command {
                        "redrive" => letters.redrive(entry).await,
                        "discard" => letters.discard(entry).await,
                        _ => letters.bypass(entry).await,
                    };
                    result.unwrap();
                }
                site.world.sleep(ms(20_000)).await;
            },
        );
        for group in (1..80).step_by(2) {
            let first = if command == "redrive" { 0 } else { 1 };
            assert_eq!(
                site.done(&format!("g{group}")),
                (first..3).collect::<Vec<_>>(),
                "{command}"
            );
        }
    }
}

#[test]
fn new_records_are_parked_while_a_discard_waits_and_run_after_it() {
    let outage = Outage::new(&[2]);
    let (site, letters) = (&outage.site, outage.letters());
    let mut parts = site.world.block_on(letters.list()).unwrap();
    parts.retain(|it| it.group == Some("g1".into()));
    site.world.block_on(letters.discard(&parts[1])).unwrap();
    site.world.block_on(site.send(1..2, 31..34));
    assert_eq!(outage.run().records_parked, 3);
    site.world.block_on(letters.discard(&parts[0])).unwrap();
    outage.run();
    assert_eq!(site.done("g1"), [31, 32, 33]);
}
