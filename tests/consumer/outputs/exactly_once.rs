//! Outputs in transactions, on a store that plays scripted outcomes. Backends test their own stores.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join;
use procession::backend::{Emitted, TransactionalStore};
use procession::{
    Batch, Budget, Commit, Committed, ConsumerBuilder, Epoch, Error, ErrorKind, Failure, Handle,
    Letters, Log, Offset, OffsetStore, Policy, Record, Turn, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};

use super::site::{PARTITION, Site, copy_of, read};
use crate::common::{long_back_off, ms, run_during};
use crate::support::{Virtual, round_robin};

/// The outcome of a transaction that has outputs.
#[derive(Clone, Copy)]
enum Ending {
    Aborted(ErrorKind),
    Unknown { is_stored: bool },
    Hangs,
}

#[derive(Clone, Default)]
struct Script {
    endings: Arc<Mutex<VecDeque<Ending>>>,
    takes: Duration,
    /// Outputs with this payload are refused.
    refuses: Option<&'static str>,
    stored: Arc<Mutex<Vec<Transaction>>>,
}

/// The number of records that its progress covers, and the log of each output.
type Transaction = (u64, Vec<usize>);

struct Scripted(Script, Virtual, MemoryStore, Vec<Arc<dyn Log>>);

impl Script {
    fn of(endings: impl IntoIterator<Item = Ending>) -> Self {
        Self { endings: Arc::new(Mutex::new(endings.into_iter().collect())), ..Self::default() }
    }

    fn builder(&self, site: &Site) -> ConsumerBuilder {
        let (script, world, store) = (self.clone(), site.world.clone(), site.source.store());
        let builder = site.builder().exactly_once();
        builder
            .transactions(move |logs| Ok(Arc::new(Scripted(script, world, store, logs.to_vec()))))
    }

    /// With one output for each record, every transaction has those of exactly the records that it adds.
    fn assert_balanced(&self) {
        let mut outputs = 0;
        for (covered, logs) in &*self.stored.lock().unwrap() {
            outputs += logs.len() as u64;
            assert_eq!(*covered, outputs);
        }
    }
}

#[async_trait]
impl TransactionalStore for Scripted {
    async fn commit_with(&self, batch: &[Commit<'_>], outputs: &[&[Emitted]]) -> Vec<Committed> {
        let (Self(script, world, store, logs), [commit], [outputs]) = (self, batch, outputs) else {
            panic!("the source has one partition")
        };
        world.sleep(script.takes).await;
        let error = |kind| Error::new(kind, "commit");
        let is_refused =
            |it: &Emitted| script.refuses.is_some_and(|bad| it.record.payload().unwrap() == bad);
        if let Some(position) = outputs.iter().position(is_refused) {
            return vec![Committed::Refused(vec![(position, error(ErrorKind::TooLarge))])];
        }
        let ending =
            if outputs.is_empty() { None } else { script.endings.lock().unwrap().pop_front() };
        let unknown = vec![Committed::Unknown(error(ErrorKind::Timeout))];
        match ending {
            Some(Ending::Aborted(kind)) => return vec![Committed::Aborted(error(kind))],
            Some(Ending::Unknown { is_stored: false }) => return unknown,
            Some(Ending::Hangs) => std::future::pending().await,
            _ => {}
        }
        let results = store.commit(batch).await.unwrap();
        if let [Committed::Done] = results[..] {
            for it in *outputs {
                logs[it.log].append(Batch::one(it.partition, it.record.clone())).await;
            }
            let covered = commit.progress.done.iter().map(|(from, to)| to.get() - from.get());
            let covered = commit.progress.next.get() + covered.sum::<u64>();
            script
                .stored
                .lock()
                .unwrap()
                .push((covered, outputs.iter().map(|it| it.log).collect()));
        }
        if ending.is_some() { unknown } else { results }
    }
}

/// Copies records, which take different times. Returns how many the handler has finished.
fn copy_all(site: &Site, builder: ConsumerBuilder) -> Result<usize, Error> {
    let runs = Cell::new(0);
    site.finish(builder, async |turn| {
        site.copy(&turn)?;
        site.world.sleep(ms(1 + turn.offset().get() % 30)).await;
        runs.set(runs.get() + turn.records().len());
        Ok(())
    })?;
    Ok(runs.get())
}

#[test]
fn turns_and_batches_that_end_during_a_transaction_join_the_next_one() {
    for batch in [1, 3] {
        let (site, script) =
            (Site::new(round_robin(9, 900)), Script { takes: ms(70), ..Script::default() });
        assert_eq!(copy_all(&site, script.builder(&site).batch(batch, ms(1))).unwrap(), 900);
        assert!(script.stored.lock().unwrap().len() > 4);
        script.assert_balanced();
        site.assert_copied();
    }
}

#[test]
fn an_aborted_transaction_is_sent_again_and_no_handler_repeats() {
    let (site, script) =
        (Site::new(round_robin(9, 900)), Script::of([Ending::Aborted(ErrorKind::Unavailable); 3]));
    assert_eq!(copy_all(&site, script.builder(&site)).unwrap(), 900);
    assert_eq!(site.warned(|it| matches!(it, Warning::CommitFailed { .. })), 1);
    script.assert_balanced();
    site.assert_copied();
}

#[test]
fn a_permanent_error_stops_the_consumer_and_no_progress_is_stored_without_its_outputs() {
    let (site, script) =
        (Site::new(round_robin(9, 900)), Script::of([Ending::Aborted(ErrorKind::Denied); 9]));
    assert_eq!(copy_all(&site, script.builder(&site)).unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!((site.progress(), site.sent().len()), (procession::Progress::at(Offset::ZERO), 0));
}

#[test]
fn after_an_unknown_outcome_a_new_claim_decides_what_runs_again() {
    // With three records, the transaction is the last one.
    for (records, is_stored) in [(900, true), (900, false), (3, true), (3, false)] {
        let (site, script) =
            (Site::new(round_robin(9, records)), Script::of([Ending::Unknown { is_stored }]));
        let runs = copy_all(&site, script.builder(&site)).unwrap();
        assert!(is_stored || runs > records);
        assert_eq!(site.warned(|it| matches!(it, Warning::OutputsDiscarded { .. })), 1);
        script.assert_balanced();
        site.assert_copied();
    }
}

#[test]
fn a_fenced_member_sends_nothing() {
    let (site, script) = (Site::new(round_robin(1, 3)), Script::default());
    let error = site.finish(script.builder(&site), async |turn| {
        site.source.store().claim(&site.key(), Epoch::FIRST, None).await.unwrap();
        site.copy(&turn)
    });
    assert_eq!((error.unwrap_err().kind(), site.sent().len()), (ErrorKind::Fenced, 0));
    assert_eq!(copy_all(&site, script.builder(&site)).unwrap(), 3);
    site.assert_copied();
}

#[test]
fn a_refused_output_fails_its_record_and_none_of_its_turn_is_visible() {
    for batch in [1, 4] {
        let site = Site::new(round_robin(2, 8));
        let script = Script { refuses: Some("bad"), ..Script::default() };
        let builder = script.builder(&site).batch(batch, ms(1));
        let summary =
            site.finish(builder.on_exhausted(Policy::park(site.parked.clone())), async |turn| {
                for stored in turn.records() {
                    turn.emit(&site.output, copy_of(stored))?;
                    if stored.offset.get() == 4 {
                        turn.emit(&site.output, Record::new("g0", "bad"))?;
                    }
                }
                Ok(())
            });
        assert_eq!(summary.unwrap().records_parked, 2);
        let mut sent = site.sent();
        sent.sort();
        assert_eq!(sent, ["g0:0", "g0:1", "g1:0", "g1:1", "g1:2", "g1:3"]);
    }
}

#[test]
fn many_refused_outputs_are_not_taken_for_crashes() {
    let records = (0..160).map(|n| (format!("g{n}"), if n % 4 == 0 { "large" } else { "small" }));
    let site = Site::new(records.map(|(key, payload)| (key, payload.to_owned())));
    let script = Script { refuses: Some("large"), takes: ms(20), ..Script::default() };
    let builder = script.builder(&site).on_exhausted(Policy::park(site.parked.clone()));
    let summary = site.finish(builder, async |turn| {
        turn.emit(&site.output, turn.record().record.clone())?;
        Ok(())
    });
    assert_eq!((summary.unwrap().records_parked, site.sent()), (40, vec!["small".to_owned(); 120]));
    // This store names one refused output at a time.
    assert_eq!(site.warned(|it| matches!(it, Warning::OutputsDiscarded { .. })), 40);
    assert_eq!(site.warned(|it| it.to_string().contains("the process ended")), 0);
    assert_eq!(site.warned(|it| it.to_string().contains("unclean stops")), 0);
}

#[test]
fn a_slow_key_is_in_no_transaction_until_it_ends() {
    let (site, script) = (Site::new(round_robin(3, 30)), Script::default());
    let handler = async |turn: Turn| {
        site.copy(&turn)?;
        site.world.sleep(ms(if turn.offset() == Offset::ZERO { 600_000 } else { 1 })).await;
        Ok(())
    };
    let check = async |_: &Handle| {
        site.world.sleep(ms(200)).await;
        assert!(site.sent().len() == 20 && site.sent().iter().all(|it| !it.starts_with("g0")));
        site.world.sleep(ms(601_000)).await;
    };
    run_during(&site.world, script.builder(&site), handler, check);
    script.assert_balanced();
    site.assert_copied();
}

#[test]
fn a_handoff_commits_outputs_with_their_progress_and_repeats_nothing() {
    let (site, runs) = (Site::new(round_robin(9, 900)), Cell::new(0));
    let script = Script { takes: ms(70), ..Script::default() };
    let handler = async |turn: Turn| {
        site.world.sleep(ms(10)).await;
        runs.set(runs.get() + 1);
        site.copy(&turn)
    };
    let first = script.builder(&site).build().unwrap();
    let handle = first.handle();
    let second = async {
        site.world.sleep(ms(333)).await;
        handle.request_shutdown();
        script.builder(&site).until_end().run_local(handler).await.unwrap()
    };
    let (first, second) = site.world.block_on(join(first.run_local(handler), second));
    assert!(first.unwrap().outputs_sent > 0 && second.outputs_sent > 0 && runs.get() == 900);
    script.assert_balanced();
    site.assert_copied();
}

#[test]
fn a_revocation_does_not_wait_for_a_transaction_and_gets_no_progress_to_commit() {
    let (site, script) = (Site::new(round_robin(1, 3)), Script::of([Ending::Hangs]));
    let consumer = script.builder(&site).build().unwrap();
    let (handle, run) = (consumer.handle(), consumer.run_local(async |turn| site.copy(&turn)));
    let revoke = async {
        site.world.sleep(ms(500)).await;
        assert!(handle.status().await.exactly_once);
        assert_eq!(site.inlet().revoking(&[PARTITION], ms(9000)).await[0].progress, None);
        assert_eq!(site.inlet().finished(PARTITION), None);
        site.inlet().event(procession::membership::Event::Lost(vec![PARTITION]));
        assert_eq!((site.world.elapsed(), handle.status().await.usage.records), (ms(500), 0));
    };
    let first = site.world.block_on(futures::future::select(Box::pin(run), Box::pin(revoke)));
    assert!(matches!(first, futures::future::Either::Right(_)));
}

#[test]
fn a_redrive_is_finished_in_the_transaction_of_its_outputs() {
    for ending in
        [Ending::Hangs, Ending::Unknown { is_stored: true }, Ending::Unknown { is_stored: false }]
    {
        let (site, script) = (Site::new(round_robin(1, 3)), Script::of([ending]));
        let builder = || script.builder(&site).on_exhausted(Policy::park(site.parked.clone()));
        site.finish(builder(), async |_| Err(Failure::permanent("rejected"))).unwrap();
        let letters = Letters::new(site.parked.clone());
        site.world.block_on(letters.redrive("g0")).unwrap();
        site.crash_after(ms(5000), builder(), async |turn| site.copy(&turn));
        site.finish(builder(), async |turn| site.copy(&turn)).unwrap();
        site.assert_copied();
        assert!(site.world.block_on(letters.show_all()).unwrap().is_empty());
        let stored = script.stored.lock().unwrap();
        assert!(
            stored.iter().all(|(_, logs)| !logs.contains(&0) || logs.contains(&1)),
            "{stored:?}"
        );
    }
}

/// Crashes while one key with a long backlog is isolated, and the others have finished.
fn isolate(script: &Script, builder: impl Fn(ConsumerBuilder) -> ConsumerBuilder) -> Site {
    let site =
        Site::new(round_robin(1, 2000).chain(round_robin(20, 200).filter(|it| it.0 != "g0")));
    site.crash_after(ms(20_000), builder(script.builder(&site)), async |turn| {
        if turn.offset().get() == 5 { Err(long_back_off()) } else { site.copy(&turn) }
    });
    assert_eq!(site.sent().len(), 5 + 190);
    site
}

fn small(builder: ConsumerBuilder) -> ConsumerBuilder {
    builder.budget(Budget::new(400, 1 << 20))
}

#[test]
fn isolated_keys_and_tenants_emit_once_across_a_crash() {
    let by_key = |builder| small(builder).tenant("key", |key| Some(key.clone()));
    for change in [small as fn(_) -> _, by_key] {
        let script = Script::default();
        let site = isolate(&script, change);
        assert!(site.progress().isolated().is_some());
        assert_eq!(copy_all(&site, change(script.builder(&site))).unwrap(), 1995);
        site.assert_copied();
    }
}

#[test]
fn progress_in_an_overflow_log_is_committed_with_its_outputs() {
    let (site, script, overflow) =
        (Site::new(round_robin(400, 800)), Script::default(), MemoryLog::new(1));
    let builder =
        || script.builder(&site).progress_bytes_max(128).progress_overflow(overflow.clone());
    site.crash_after(ms(1000), builder(), async |turn| {
        if turn.offset().get() % 2 == 0 { Err(long_back_off()) } else { site.copy(&turn) }
    });
    assert!(site.sent().len() == 400 && !read(&overflow).is_empty());
    assert_eq!(copy_all(&site, builder()).unwrap(), 400);
    site.assert_copied();
}

#[test]
fn cursors_that_cannot_be_used_stop_the_consumer_instead_of_repeating_outputs() {
    let script = Script::default();
    let site = isolate(&script, small);
    let error = copy_all(&site, script.builder(&site).isolated_groups_max(0)).unwrap_err();
    assert!(error.kind() == ErrorKind::Mismatch && error.to_string().contains("repeat outputs"));
    copy_all(&site, small(script.builder(&site))).unwrap();
    site.assert_copied();
}

#[test]
fn what_cannot_keep_the_promise_is_refused_at_build() {
    let (site, script) = (Site::new([]), Script::default());
    let refuse = |_: &[Arc<dyn Log>]| Err(Error::new(ErrorKind::Config, "write elsewhere"));
    for (builder, hint) in [
        (site.builder().exactly_once(), "not a memory log"),
        (site.source.subscribe("test").exactly_once(), "only to outputs"),
        (script.builder(&site).store(MemoryStore::new()), "own store"),
        (script.builder(&site).log(MemoryLog::new(1)), "own store"),
        (script.builder(&site).executor(Slots::new(SlotsOptions::new())), "default executor"),
        (script.builder(&site).with_inbox(), "inbox"),
        (script.builder(&site).transactions(refuse), "write elsewhere"),
    ] {
        let error = builder.build().unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(hint), "{error}");
    }
}
