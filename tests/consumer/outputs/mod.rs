//! Records that turns emit: sent only after success, in order, and before the progress.

mod exactly_once;
mod ids;
mod site;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::TryStreamExt;
use procession::executor::GroupState;
use procession::status::HealthProblem;
use procession::{
    Budget, ErrorKind, Failure, GroupCondition, Handle, Letters, Offset, Output, Policy, Record,
    Turn, Warning,
};
use procession_memory::MemoryLog;
use procession_slots::{Slots, SlotsOptions};

use self::site::{Fault, PARTITION, Site, copy_of, kind_of, read, text};
use crate::common::{ms, run_during};
use crate::support::round_robin;

const DOWN: Fault = Fault::Down(ErrorKind::Unavailable);

#[test]
fn outputs_reach_each_log_in_order_per_key_with_any_executor() {
    for has_slots in [false, true] {
        let (site, other) = (Site::new(round_robin(7, 700)), MemoryLog::new(1));
        let second = Output::new(other.clone());
        let mut builder = site.builder().output(&second).output(&second);
        if has_slots {
            builder = builder.executor(Slots::new(SlotsOptions::new().slots(3)));
        }
        let summary = site.finish(builder, async |turn| {
            site.world.sleep(ms(turn.offset().get() % 5)).await;
            turn.emit(&second, copy_of(turn.record()))?;
            site.copy(&turn)
        });
        assert_eq!((summary.unwrap().outputs_sent, site.progress().next.get()), (1400, 700));
        site.assert_copied();
        assert_eq!(
            read(&other).iter().map(|it| text(it.payload())).collect::<Vec<_>>(),
            site.sent()
        );
    }
}

#[test]
fn progress_waits_for_the_outputs_and_the_next_turn_does_not() {
    for fault in [Fault::Hangs, DOWN] {
        let (site, turns) = (Site::new(round_robin(1, 50)), Cell::new(0));
        site.set_fault(fault);
        site.crash_after(ms(5000), site.builder(), async |turn| {
            turns.set(turns.get() + 1);
            site.copy(&turn)
        });
        assert_eq!((turns.get(), site.progress().next, site.sent().len()), (50, Offset::ZERO, 0));
        site.set_fault(Fault::None);
        site.finish(site.builder(), async |turn| site.copy(&turn)).unwrap();
        site.assert_copied();
    }
}

#[test]
fn an_output_log_that_does_not_answer_is_named() {
    let site = Site::new(round_robin(1, 5));
    site.set_fault(Fault::Hangs);
    let builder = site.without_outputs().output(&Output::new(MemoryLog::new(1)));
    site.crash_after(ms(60_000), builder.output(&site.output), async |turn| site.copy(&turn));
    assert_eq!(site.warned(|it| it.to_string().contains("log \"target\": no answer for 30s")), 1);
}

#[test]
fn an_attempt_that_fails_sends_nothing() {
    let site = Site::new(round_robin(1, 3));
    let builder = site.builder().turn_timeout(ms(100)).on_exhausted(Policy::Skip);
    let summary = site.finish(builder, async |turn| {
        let (offset, attempt) = (turn.offset().get(), turn.attempt());
        turn.emit(&site.output, Record::new("a", format!("{offset} in attempt {attempt}")))?;
        match (offset, attempt) {
            (0, 1) => return Err(Failure::transient("try again")),
            (0, 2) => panic!("the handler has a bug"),
            (0, 3) => site.world.sleep(ms(200)).await,
            (1, _) => return Err(Failure::permanent("rejected")),
            _ => {}
        }
        Ok(())
    });
    assert_eq!(summary.unwrap().turns_failed, 4);
    assert_eq!(site.sent(), ["0 in attempt 4", "2 in attempt 1"]);
}

#[test]
fn a_delivery_sends_its_outputs_only_if_it_is_acknowledged() {
    let (site, count) = (Site::new(round_robin(1, 2)), Cell::new(0));
    let deliveries = site.builder().until_end().stream().unwrap().try_for_each(async |delivery| {
        let (number, kept) = (count.replace(count.get() + 1), delivery.turn().clone());
        delivery.emit(&site.output, Record::new("a", number.to_string())).unwrap();
        match number {
            0 => drop(delivery),
            1 => delivery.retry("try again")?,
            _ => delivery.ack()?,
        }
        assert_eq!(kind_of(site.copy(&kept).unwrap_err()), ErrorKind::Closed);
        Ok(())
    });
    site.world.block_on(deliveries).unwrap();
    assert_eq!(site.sent(), ["2", "3"]);
}

#[test]
fn a_batch_that_fails_midway_sends_the_outputs_of_its_finished_records() {
    let (site, has_failed) = (Site::new(round_robin(1, 6)), Cell::new(false));
    let summary = site.finish(site.builder().batch(6, ms(10)), async |turn| {
        site.copy(&turn)?;
        if has_failed.replace(true) { Ok(()) } else { Err(Failure::transient("no").after_first(4)) }
    });
    assert_eq!(summary.unwrap().turns_done, 1);
    site.assert_copied();
}

#[test]
fn a_batch_that_fails_midway_after_an_output_of_all_its_records_runs_singly() {
    let (site, sizes) = (Site::new(round_robin(1, 8)), RefCell::new(Vec::new()));
    let builder = site.builder().batch(4, ms(10)).on_exhausted(Policy::Skip);
    let summary = site.finish(builder, async |turn| {
        sizes.borrow_mut().push(turn.records().len());
        for (done, stored) in (0..).zip(turn.records()) {
            if stored.payload() == b"2" {
                return Err(Failure::permanent("rejected").after_first(done));
            }
            turn.emit(&site.output, copy_of(stored))?;
        }
        Ok(())
    });
    // The crash guard runs the first record alone.
    assert_eq!((summary.unwrap().records_skipped, sizes.take()), (1, vec![1, 4, 1, 1, 1, 1, 3]));
    assert_eq!(site.sent(), ["g0:0", "g0:1", "g0:3", "g0:4", "g0:5", "g0:6", "g0:7"]);
}

#[test]
fn unsent_outputs_stop_turns_at_their_part_of_the_budget_and_the_status_says_so() {
    let (site, healthy) = (Site::new(round_robin(2, 1000)), MemoryLog::new(1));
    let second = Output::new(healthy.clone());
    site.set_fault(DOWN);
    let handler = async |turn: Turn| {
        site.copy(&turn).and_then(|()| turn.emit(&second, copy_of(turn.record())))
    };
    let script = async |handle: &Handle| {
        site.world.sleep(ms(15_000)).await;
        let status = handle.status().await;
        let unsent = status.partitions[0].outputs_unsent;
        assert!(
            (99..=102).contains(&unsent) && status.counters.records_done == unsent,
            "{status:?}"
        );
        assert!(status.usage.records > unsent && status.usage.records <= 404, "{:?}", status.usage);
        assert_eq!((status.usage.records_max, &status.outputs[1][..]), (400, "target"));
        assert_eq!(status.health.problems, [HealthProblem::CommitsFailing]);
        assert_eq!(handle.explain("g0").unwrap().state, GroupState::OutputsFull);
        let [a, b] = [handle.explain_group("g0").await, handle.explain_group("g1").await]
            .map(|groups| groups.unwrap().remove(0));
        assert_eq!(
            (a.state, a.outputs_unsent + b.outputs_unsent),
            (GroupCondition::OutputsFull, unsent)
        );
        site.set_fault(Fault::None);
        site.world.sleep(ms(200)).await;
        assert_eq!(handle.counts().records_done, 1000);
    };
    // Only early commits can finish in time.
    let builder = site.without_outputs().output(&second).output(&site.output);
    let builder = builder.commit_every(Duration::from_secs(3600));
    run_during(&site.world, builder.budget(Budget::new(400, 1 << 20)), handler, script);
    site.assert_copied();
    assert_eq!(read(&healthy).len(), 1000, "retries do not repeat what is stored");
    assert_eq!(site.warned(|it| matches!(it, Warning::CommitFailed { .. })), 1);
}

#[test]
fn no_output_overtakes_one_that_failed() {
    let site = Site::new(round_robin(1, 3));
    site.set_fault(Fault::Refuses("g0:1", ErrorKind::Full));
    let script = async |_: &Handle| {
        while site.sent().is_empty() {
            site.world.sleep(ms(1)).await;
        }
        site.set_fault(Fault::None);
    };
    run_during(&site.world, site.builder(), async |turn| site.copy(&turn), script);
    assert_eq!(site.sent(), ["g0:0", "g0:1", "g0:2"]);
}

#[test]
fn a_hot_key_queues_few_outputs_for_a_log_that_takes_them_one_at_a_time() {
    let site = Site::new(round_robin(1, 1000));
    site.set_fault(DOWN);
    let script = async |handle: &Handle| {
        site.world.sleep(ms(1000)).await;
        assert_eq!(handle.status().await.partitions[0].outputs_unsent, 128);
        assert_eq!(handle.explain("g0").unwrap().state, GroupState::OutputsFull);
        site.set_fault(Fault::None);
        site.world.sleep(ms(200)).await;
    };
    run_during(&site.world, site.builder(), async |turn| site.copy(&turn), script);
    site.assert_copied();
}

#[test]
fn an_output_log_that_is_gone_stops_the_consumer_without_progress() {
    let site = Site::new(round_robin(1, 3));
    site.set_fault(Fault::Down(ErrorKind::NotFound));
    let error = site.finish(site.builder(), async |turn| site.copy(&turn)).unwrap_err();
    assert_eq!((error.kind(), site.progress().next), (ErrorKind::NotFound, Offset::ZERO));
}

#[test]
fn an_output_that_its_log_refuses_fails_only_its_own_record() {
    let site = Site::new(round_robin(2, 6));
    site.set_fault(Fault::RefusesBatch("g0:1"));
    let builder = || site.builder().on_exhausted(Policy::park(site.parked.clone()));
    let summary = site.finish(builder(), async |turn| site.copy(&turn)).unwrap();
    assert_eq!((summary.records_parked, site.progress().next.get()), (2, 6));
    assert_eq!(site.warned(|it| matches!(it, Warning::OutputsDiscarded { .. })), 1);
    assert!(site.sent().iter().all(|it| it != "g0:2") && site.sent().iter().any(|it| it == "g1:2"));

    site.set_fault(Fault::None);
    site.world.block_on(Letters::new(site.parked.clone()).redrive("g0")).unwrap();
    site.finish(builder(), async |turn| site.copy(&turn)).unwrap();
    assert!(site.sent().ends_with(&["g0:1".into(), "g0:2".into()]));
}

#[test]
fn one_repeat_covers_the_refused_outputs_of_many_keys() {
    let payload =
        |n: usize| if n.is_multiple_of(4) && n < 160 { "large".to_owned() } else { n.to_string() };
    let site = Site::new((0..320).map(|n| (format!("g{}", n % 160), payload(n))));
    site.set_fault(Fault::RefusesBatch("large"));
    let builder = site.builder().on_exhausted(Policy::park(site.parked.clone()));
    let summary = site.finish(builder, async |turn| {
        turn.emit(&site.output, turn.record().record.clone())?;
        Ok(())
    });
    assert_eq!(summary.unwrap().records_parked, 80);
    assert_eq!(site.warned(|it| matches!(it, Warning::OutputsDiscarded { .. })), 1);
    let mut sent = std::collections::BTreeSet::new();
    for n in site.sent().iter().map(|it| it.parse::<usize>().unwrap()) {
        assert!(n % 4 != 0, "{n} has overtaken a refused output");
        assert!(n < 160 || sent.contains(&(n - 160)), "{n} has overtaken its predecessor");
        sent.insert(n);
    }
    assert_eq!(sent.len(), 240);
}

#[test]
fn refused_outputs_fail_their_records_although_their_neighbours_get_transient_errors() {
    let site = Site::new(round_robin(3, 12));
    site.set_fault(Fault::RefusesKey("g1"));
    let builder = site.builder().on_exhausted(Policy::Skip);
    site.crash_after(ms(60_000), builder, async |turn| site.copy(&turn));
    let sent: std::collections::BTreeSet<_> = site.sent().into_iter().collect();
    assert_eq!((sent.len(), site.progress().next.get()), (8, 12), "{sent:?}");
    assert!(sent.iter().all(|it| !it.starts_with("g1")));
}

#[test]
fn emit_refuses_bad_input_and_adds_nothing() {
    let site = Site::new(round_robin(1, 1));
    let (large, undeclared) =
        (|bytes| Record::new("a", vec![0; bytes]), Output::new(MemoryLog::new(1)));
    let builder = site.builder().budget(Budget::new(100, 1500));
    let summary = site.finish(builder, async |turn| {
        let foreign = procession::Stored { offset: Offset::new(9), ..turn.record().clone() };
        turn.emit(&site.output, large(850))?;
        let failures = [
            // It would fit without its event id.
            turn.emit(&site.output, large(990)),
            turn.emit(&site.output, large(850)),
            turn.emit(&undeclared, large(1)),
            turn.emit_for(&foreign, &site.output, large(1)),
        ];
        use ErrorKind::{Config, TooLarge};
        assert_eq!(
            failures.map(|it| kind_of(it.unwrap_err())),
            [TooLarge, TooLarge, Config, Config]
        );
        Ok(())
    });
    assert_eq!(summary.unwrap().outputs_sent, 1);

    let plain = site.source.subscribe("plain").runtime(site.world.clone());
    let error = site.finish(plain, async |turn| site.copy(&turn)).unwrap_err();
    assert!(format!("{error:?}").contains("ConsumerBuilder::output"), "{error:?}");
}

#[test]
fn a_record_is_parked_only_after_the_outputs_of_its_predecessors_are_stored() {
    let site = Site::new(round_robin(1, 2));
    let builder = || site.builder().on_exhausted(Policy::park(site.parked.clone()));
    let handler = async |turn: Turn| match turn.payload() {
        b"0" => site.copy(&turn),
        _ => Err(Failure::permanent("rejected")),
    };
    site.set_fault(DOWN);
    site.crash_after(ms(5000), builder(), handler);
    site.set_fault(Fault::None);
    // The next owner would take a letter as proof that the first record is finished.
    assert_eq!(site.finish(builder(), handler).unwrap().records_parked, 1);
    assert_eq!(site.sent(), ["g0:0"]);
}

#[test]
fn a_redrive_is_finished_only_after_its_outputs_are_stored() {
    let site = Site::new(round_robin(1, 3));
    let builder = || site.builder().on_exhausted(Policy::park(site.parked.clone()));
    site.finish(builder(), async |_| Err(Failure::permanent("rejected"))).unwrap();
    let letters = Letters::new(site.parked.clone());
    site.world.block_on(letters.redrive("g0")).unwrap();
    site.set_fault(DOWN);
    site.crash_after(ms(5000), builder(), async |turn| site.copy(&turn));
    assert_eq!(site.world.block_on(letters.show_all()).unwrap().len(), 3);
    site.set_fault(Fault::None);
    site.finish(builder(), async |turn| site.copy(&turn)).unwrap();
    site.assert_copied();
    assert!(site.world.block_on(letters.show_all()).unwrap().is_empty());
}

#[test]
fn a_membership_gets_no_progress_to_commit_while_outputs_are_unsent() {
    let site = Site::new(round_robin(1, 3));
    site.set_fault(DOWN);
    let script = async |_: &Handle| {
        site.world.sleep(ms(1000)).await;
        assert_eq!(site.inlet().finished(PARTITION), None);
        assert_eq!(site.inlet().revoking(&[PARTITION], ms(10)).await[0].progress, None);
        site.inlet().settle(&[PARTITION]).await.unwrap_err();
        site.set_fault(Fault::None);
        site.inlet().settle(&[PARTITION]).await.unwrap();
        assert_eq!((site.sent().len(), site.progress().next.get()), (3, 3));
    };
    run_during(&site.world, site.builder(), async |turn| site.copy(&turn), script);
}

#[test]
fn an_output_is_refused_beside_an_inbox_and_as_a_log_of_the_consumer() {
    let site = Site::new([]);
    for (builder, hint) in [
        (site.builder().with_inbox(), "inbox"),
        (site.builder().on_exhausted(Policy::park(site.target.clone())), "separate log"),
        (site.builder().progress_overflow(site.target), "separate log"),
    ] {
        let error = builder.build().unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(hint), "{error}");
    }
}
