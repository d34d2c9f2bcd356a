//! Redriving only the newest letter of a key.

use futures::executor::block_on;
use procession::{ErrorKind, Letters, Log, Policy, Position};
use procession_memory::MemoryLog;

use crate::shop::Shop;

#[test]
fn the_newest_record_wins_over_a_corrupt_one_and_later_ones_follow_it() {
    let (shop, log) = (Shop::new(&["a:2?"]), MemoryLog::new(1));
    let run = || shop.run_with(shop.builder(Policy::park(log.clone())).keep_newest()).unwrap();
    run();
    shop.send(3..103);
    run();
    let letters = Letters::new(log.clone());
    assert_eq!(block_on(letters.redrive_newest("a")).unwrap(), 100);
    // A repeat keeps the same letter.
    assert_eq!(block_on(letters.redrive_newest("a")).unwrap(), 0);
    shop.send(103..104);
    run();
    assert_eq!(shop.done_of("a"), ["102", "103"]);
    assert_eq!(shop.letters(&log), [""; 0]);
}

#[test]
fn a_skipped_letter_is_not_the_newest() {
    let (shop, log) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(log.clone())).unwrap();
    let letters = Letters::new(log.clone());
    block_on(letters.skip(block_on(letters.show("a")).unwrap()[2].0)).unwrap();
    assert_eq!(block_on(letters.redrive_newest("a")).unwrap(), 1);
    shop.run(Policy::park(log)).unwrap();
    assert_eq!(shop.done_of("a"), ["1"]);
}

#[test]
fn a_key_that_has_continued_or_has_no_letters_is_refused() {
    let (shop, log) = (Shop::new(&["a:0", "a:1"]), MemoryLog::new(1));
    shop.run(Policy::dead_letter(log.clone())).unwrap();
    let (letters, ends) = (Letters::new(log.clone()), block_on(log.ends(Position::End)).unwrap());
    for (key, kind) in [("a", ErrorKind::Unsupported), ("b", ErrorKind::NotFound)] {
        assert_eq!(block_on(letters.redrive_newest(key)).unwrap_err().kind(), kind);
    }
    assert_eq!(block_on(log.ends(Position::End)).unwrap(), ends);
}
