//! Lists and commands that select keys by their error.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::executor::block_on;
use procession::{ErrorKind, Failure, Letters, Log, Policy, Position, Record, Turn};
use procession_memory::MemoryLog;

use crate::support::hooked::Hooked;

/// A subscription in which a payload other than `ok` is the record's error.
struct Site {
    log: MemoryLog,
    parked: MemoryLog,
}

impl Site {
    fn with(records: &[(&str, &str)]) -> Self {
        let site = Self { log: MemoryLog::new(1), parked: MemoryLog::new(1) };
        site.send(records);
        site.run(false);
        site
    }

    fn send(&self, records: &[(&str, &str)]) {
        let producer = self.log.producer();
        let send = |(key, payload): &(&str, &str)| {
            producer.send(Record::new((*key).to_owned(), (*payload).to_owned()))
        };
        block_on(futures::future::try_join_all(records.iter().map(send))).unwrap();
    }

    /// Returns the key of each record that has succeeded, sorted.
    fn run(&self, is_fixed: bool) -> Vec<String> {
        let done = RefCell::new(Vec::new());
        let builder = self.log.subscribe("s").on_exhausted(Policy::park(self.parked.clone()));
        let builder = builder.tenant("v1", |key| Some(key.as_str()?.split_once('/')?.0.into()));
        let run = builder.until_end().run_local(async |turn: Turn| {
            if !is_fixed && turn.payload() != b"ok" {
                let error = String::from_utf8_lossy(turn.payload()).into_owned();
                return Err(Failure::permanent(error));
            }
            done.borrow_mut().push(turn.group().unwrap().to_string());
            Ok(())
        });
        block_on(run).unwrap();
        let mut done = done.take();
        done.sort();
        done
    }

    fn letters(&self) -> Letters {
        Letters::new(self.parked.clone())
    }
}

#[test]
fn thousands_of_keys_are_redriven_by_their_error_with_the_reads_of_one_list() {
    let keys = Vec::from_iter((0..4000).map(|number| format!("{number:04}")));
    let error = |number| if number % 4 == 0 { "answered 400" } else { "answered 422" };
    let records = Vec::from_iter(keys.iter().enumerate().map(|(at, key)| (&**key, error(at))));
    let (site, reads) = (Site::with(&records), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&reads);
    let letters = Letters::new(Hooked::new(site.parked.clone()).on_read(move |log, wants, max| {
        counted.fetch_add(1, Ordering::SeqCst);
        async move { log.read(&wants, max).await }
    }));
    assert_eq!(block_on(letters.list()).unwrap().len(), 4000);
    let reads_of_list = reads.swap(0, Ordering::SeqCst);
    assert_eq!(block_on(letters.with_error("422").redrive_all()).unwrap(), 3000);
    assert_eq!(reads.load(Ordering::SeqCst), reads_of_list);
    let selected = records.iter().filter(|(_, error)| error.ends_with("422")).map(|(key, _)| *key);
    assert_eq!(site.run(true), Vec::from_iter(selected));
}

#[test]
fn a_view_covers_all_letters_of_its_keys_and_combines_with_a_tenant() {
    let site = Site::with(&[("x/a", "422"), ("x/a", "ok"), ("x/b", "500"), ("y/c", "422")]);
    let view = site.letters().with_error("422");
    assert_eq!(block_on(view.show_all()).unwrap().len(), 3);
    assert_eq!(block_on(view.redrive("x/b")).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(block_on(view.of_tenant("x").redrive_all()).unwrap(), 2);
    assert_eq!(site.run(true), ["x/a", "x/a"]);
    assert_eq!(block_on(view.discard_all()).unwrap(), 1);
    assert_eq!(block_on(site.letters().list()).unwrap().len(), 1);
}

#[test]
fn an_empty_text_or_one_without_a_match_changes_nothing() {
    let site = Site::with(&[("a", "answered 422")]);
    let ends = block_on(site.parked.ends(Position::End)).unwrap();
    for (text, kind) in
        [("", ErrorKind::Config), (" ", ErrorKind::Config), ("500", ErrorKind::NotFound)]
    {
        let view = site.letters().with_error(text);
        for result in
            [block_on(view.redrive_all()), block_on(view.discard_all()), block_on(view.bypass("a"))]
        {
            assert_eq!(result.unwrap_err().kind(), kind, "{text:?}");
        }
    }
    assert_eq!(block_on(site.parked.ends(Position::End)).unwrap(), ends);
}

#[test]
fn a_key_that_a_resize_has_moved_is_selected_in_both_partitions() {
    // The successors of a few parked keys would wait at the barrier instead.
    let keys = Vec::from_iter((0..100).map(|number| format!("{number:02}")));
    let records = |payload| Vec::from_iter(keys.iter().map(|key| (&**key, payload)));
    let site = Site::with(&records("answered 422"));
    block_on(site.log.resize(2)).unwrap();
    site.send(&records("ok"));
    assert_eq!(site.run(false), [""; 0]);
    let all = block_on(site.letters().list()).unwrap();
    assert!(all.len() > keys.len(), "no key is parked in both partitions");
    let view = site.letters().with_error("422");
    assert_eq!(block_on(view.list()).unwrap(), all);
    block_on(view.redrive_all()).unwrap();
    assert_eq!(site.run(true), Vec::from_iter(keys.iter().flat_map(|key| [&**key; 2])));
}
