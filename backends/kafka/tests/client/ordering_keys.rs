//! Ordering by a header, on a topic whose records have no keys or unrelated ones.

use std::cell::RefCell;

use futures::executor::block_on;
use procession_core::{ErrorKind, Failure, Headers, Letters, Policy, Record, Turn, UNKEYED_GROUP};

use crate::support::{Site, broker};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_group_from_a_header_is_parked_and_redriven_with_its_record_keys() {
    let (site, parked) = (Site::new(&broker(), "ordering", 1), Site::new(&broker(), "parked", 1));
    let key = |n: u64| n.is_multiple_of(2).then(|| format!("event-{n}").into());
    let record = |n: u64| {
        let record = Record::from_parts(key(n), Some("paid".into()), Headers::EMPTY, None);
        if n == 29 { record } else { record.with_header("account", format!("a{}", n % 3)) }
    };
    site.append(0, (0..30).map(record));
    let done = RefCell::new(Vec::new());
    let run = |header: &str, bad: Option<u64>| {
        let builder = site.log().subscribe(&*site.subscription).ordering_header(header);
        let builder = builder.on_exhausted(Policy::park(parked.log())).until_end();
        block_on(builder.run_local(async |turn: Turn| {
            let offset = turn.offset().get();
            if bad == Some(offset) {
                return Err(Failure::permanent("no such account"));
            }
            let original = turn.record().original();
            done.borrow_mut().push((turn.group().cloned(), offset, original.key().cloned()));
            Ok(())
        }))
    };
    let summary = run("account", Some(3)).unwrap();
    assert_eq!((summary.records_done, summary.records_parked, summary.records_dead), (20, 9, 1));
    assert_eq!(run("customer", None).unwrap_err().kind(), ErrorKind::Config);

    let letters = Letters::new(parked.log());
    assert_eq!(block_on(letters.show(UNKEYED_GROUP)).unwrap()[0].1.stored.offset.get(), 29);
    assert_eq!(block_on(letters.redrive("a0")).unwrap(), 9);
    site.append(0, (30..36).map(record));
    assert_eq!(run("account", None).unwrap().records_redriven, 9);
    for account in 0..3 {
        let group = Some(format!("a{account}").into());
        let seen: Vec<_> = done.borrow().iter().filter(|it| it.0 == group).cloned().collect();
        let offsets = (account..36).step_by(3).filter(|n| *n != 29);
        assert_eq!(seen, offsets.map(|n| (group.clone(), n, key(n))).collect::<Vec<_>>());
    }
}
