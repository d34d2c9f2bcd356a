//! Commands for one tenant.

use futures::executor::block_on;
use procession::{
    Batch, Budget, ConsumerBuilder, ErrorKind, GroupKey, Headers, Letters, Log, Offset, Partition,
    Policy, Position, Record, Want,
};
use procession_memory::MemoryLog;

use crate::faulty_logs::slow_log;
use crate::shop::{Shop, beside, ms};

/// The keys a and b belong to "acme", and c to "other".
pub(crate) fn with_tenants(builder: ConsumerBuilder) -> ConsumerBuilder {
    builder.tenant("v1", |key| Some(if *key == "c" { "other" } else { "acme" }.into()))
}

fn run(shop: &Shop, log: &MemoryLog) {
    shop.run_with(with_tenants(shop.builder(Policy::park(log.clone())))).unwrap();
}

/// All three keys have three parked records, which would succeed now.
fn parked() -> (Shop, MemoryLog, Letters) {
    let (shop, log) = (Shop::new(&["a:0", "b:0", "c:0"]), MemoryLog::new(2));
    run(&shop, &log);
    shop.fix_handler();
    (shop, log.clone(), Letters::new(log))
}

fn keys(letters: &Letters) -> Vec<String> {
    let list = block_on(letters.list()).unwrap();
    let mut keys: Vec<_> = list.iter().map(|it| it.group.as_ref().unwrap().to_string()).collect();
    keys.sort();
    keys
}

/// Every method of the view fails, and nothing is written.
#[track_caller]
fn assert_refused(log: &MemoryLog, view: &Letters, kind: ErrorKind) {
    let ends = block_on(log.ends(Position::End)).unwrap();
    for result in
        [block_on(view.redrive_all()), block_on(view.discard_all()), block_on(view.discard("a"))]
    {
        assert_eq!(result.unwrap_err().kind(), kind);
    }
    assert_eq!(block_on(log.ends(Position::End)).unwrap(), ends);
}

#[test]
fn a_tenant_is_listed_redriven_and_discarded_without_its_function() {
    let (shop, log, letters) = parked();
    let (acme, other) = (letters.of_tenant("acme"), letters.of_tenant("other"));
    assert_eq!((keys(&acme), keys(&other)), (vec!["a".into(), "b".into()], vec!["c".into()]));
    assert_eq!(block_on(other.show_all()).unwrap().len(), 3);
    assert_eq!(block_on(acme.redrive_all()).unwrap(), 6);
    run(&shop, &log);
    assert_eq!([shop.done_of("a"), shop.done_of("b")], [["0", "1", "2"]; 2]);
    assert_eq!(keys(&letters), ["c"]);

    assert_eq!(block_on(other.discard_all()).unwrap(), 3);
    shop.send(3..4);
    run(&shop, &log);
    assert_eq!(shop.done_of("c"), ["3"]);
}

#[test]
fn an_unknown_tenant_is_named_and_changes_nothing() {
    let (_, log, letters) = parked();
    let view = letters.of_tenant("acm");
    assert_refused(&log, &view, ErrorKind::NotFound);
    assert!(block_on(view.redrive_all()).unwrap_err().to_string().contains("tenant \"acm\""));
    assert_eq!(keys(&view), [""; 0]);
}

#[test]
fn a_discard_of_a_tenant_drops_no_record_that_is_parked_after_the_call() {
    let (shop, log, letters) = parked();
    let builder = with_tenants(shop.builder(Policy::park(slow_log(&shop.world, log))));
    beside(&shop, builder, async |shop, handle| {
        shop.world.sleep(ms(5000)).await;
        assert_eq!(letters.of_tenant("acme").discard_all().await.unwrap(), 6);
        for key in ["a", "b", "c"] {
            shop.log.producer().send(Record::new(key, "3")).await.unwrap();
        }
        shop.world.sleep(ms(10_000)).await;
        handle.request_shutdown();
    });
    assert_eq!([shop.done_of("a"), shop.done_of("b")], [["3"]; 2]);
    assert_eq!(shop.done_of("c"), [""; 0]);
}

#[test]
fn after_the_function_has_changed_only_the_consumer_knows_the_tenants() {
    let (shop, log, letters) = parked();
    let builder = shop.builder(Policy::park(log.clone())).tenant("v2", |key| Some(key.clone()));
    beside(&shop, builder, async |shop, handle| {
        shop.world.sleep(ms(100)).await;
        assert_eq!(handle.letters()[0].of_tenant("b").redrive_all().await.unwrap(), 3);
        shop.world.sleep(ms(1000)).await;
        handle.request_shutdown();
    });
    assert_eq!(keys(&letters), ["a", "c"]);
    for tenant in ["acme", "a"] {
        assert_refused(&log, &letters.of_tenant(tenant), ErrorKind::Mismatch);
    }
}

#[test]
fn letters_of_an_older_release_refuse_the_whole_command() {
    let (shop, log) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    run(&shop, &log);
    // The same records at the same offsets, as an older release writes them.
    let (partition, old) = (Partition::new(0), MemoryLog::new(1));
    let all = [Want { partition, from: Offset::ZERO, max: Budget::MAX }];
    for stored in block_on(log.read(&all, Budget::MAX)).unwrap().remove(0).records {
        let known =
            stored.headers().iter().filter(|(name, _)| !name.starts_with("procession-tenant"));
        let headers = known.fold(Headers::EMPTY, |all, (name, value)| all.with(name, value));
        let (key, payload) = (stored.key().cloned(), stored.record.payload().cloned());
        block_on(
            old.append(Batch::one(partition, Record::from_parts(key, payload, headers, None))),
        );
    }
    let new = Shop::new(&["b:0"]);
    run(&new, &old);
    let letters = Letters::new(old.clone());
    assert_eq!(keys(&letters), ["a", "b"]);
    assert_refused(&old, &letters.of_tenant("acme"), ErrorKind::Mismatch);
    block_on(letters.discard("a")).unwrap();
    assert_eq!(keys(&letters.of_tenant("acme")), ["b"]);
}

#[test]
fn a_subscription_without_tenants_is_not_selected_and_its_records_cannot_name_one() {
    let (_, log, letters) = parked();
    let plain = Shop::new(&["d:0"]);
    let record = Record::new("d", "0").with_header("procession-tenant", "acme");
    block_on(plain.log.producer().send(record.with_header("procession-tenant-function", "v1")))
        .unwrap();
    beside(&plain, plain.builder(Policy::park(log)), async |shop, handle| {
        shop.world.sleep(ms(1000)).await;
        let refused = handle.letters()[0].of_tenant("acme").list().await;
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::Config);
        handle.request_shutdown();
    });
    assert_eq!(keys(&letters), ["a", "b", "c", "d"]);
    assert_eq!(keys(&letters.of_tenant("acme")), ["a", "b"]);
    assert_eq!(keys(&letters.of_tenant(GroupKey::default())), [""; 0]);
}
