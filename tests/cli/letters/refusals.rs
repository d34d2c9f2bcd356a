//! Redrives that the next run would not carry out, and the remedies that their errors name.

use std::fs;

use futures::executor::block_on;
use procession::{ErrorKind, Failure, Letters, Policy, Turn};
use procession_memory::MemoryLog;

use crate::support::Folder;

const CONSUME: &str = "consume orders --subscription s --park parked --until-end";
const REDRIVE: &str = "parked redrive --log parked a";

fn park(folder: &Folder, payload: &str) {
    folder.send("orders", &[("a", payload)]);
    assert_eq!(folder.run(&format!("{CONSUME} --attempts 1 --exec false")).code, Some(3));
}

fn consume(folder: &Folder, options: &str) -> Vec<String> {
    let ended = folder.run(&format!("{CONSUME} --json{options}"));
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let lines = ended.out.lines().map(|it| it.parse::<serde_json::Value>().unwrap());
    lines.map(|it| it["payload"].as_str().unwrap().to_owned()).collect()
}

/// Parks a record, and restores `log` to that moment after `later`.
fn restored(log: &str, later: impl Fn(&Folder)) -> Folder {
    let folder = Folder::new();
    folder.send("parked", &[]);
    park(&folder, "first");
    let open = folder.open(log);
    block_on(open.backup(folder.path("backup"))).unwrap();
    block_on(open.close()).unwrap();
    later(&folder);
    fs::remove_dir_all(folder.path(log)).unwrap();
    fs::rename(folder.path("backup"), folder.path(log)).unwrap();
    folder
}

#[test]
fn a_redrive_is_refused_while_parked_records_are_missing() {
    let folder = restored("parked", |folder| park(folder, "second"));
    for command in
        [REDRIVE, CONSUME, &format!("{REDRIVE} --newest"), &format!("{REDRIVE} --newest --execute")]
    {
        folder.run(command).fails(&["parked records are missing", "--abandon-letters"]);
    }
    folder.ok("seek orders --subscription s --to earliest --execute");
    assert_eq!(consume(&folder, " --abandon-letters"), ["first", "second"]);
}

#[test]
fn a_redrive_of_records_that_the_progress_has_passed_is_refused_until_the_consumer_has_run() {
    let folder = restored("parked", |folder| {
        folder.ok(REDRIVE);
        assert_eq!(consume(folder, ""), ["first"]);
    });
    folder.refuses(REDRIVE, 1, "seek the partition to offset 0");
    assert_eq!(consume(&folder, ""), [""; 0]);
    folder.ok(REDRIVE);
    assert_eq!(consume(&folder, ""), ["first"]);
}

#[test]
fn a_redrive_is_refused_if_the_source_has_lost_a_record_behind_the_failed_one() {
    let folder = restored("orders", |folder| park(folder, "second"));
    folder.refuses(REDRIVE, 1, "has lost the record at 0:1");
    assert_eq!(consume(&folder, " --abandon-letters"), [""; 0]);
    folder.ok(REDRIVE);
    assert_eq!(consume(&folder, ""), ["first"]);
}

#[test]
fn the_progress_that_a_subscription_has_left_for_another_store_refuses_nothing() {
    let folder = Folder::new();
    folder.send("parked", &[]);
    folder.send("orders", &[("a", "first")]);
    assert_eq!(consume(&folder, ""), ["first"]);
    let (log, parked) = (folder.open("orders"), folder.open("parked"));
    let store = MemoryLog::new(1).store();
    let offsets = procession::offsets::SubscriptionOffsets::new("s", log.clone(), store.clone());
    block_on(offsets.seek(procession::SeekTo::Earliest).execute()).unwrap();
    let builder = log.subscribe("s").store(store).until_end();
    let builder = builder.on_exhausted(Policy::park(parked.clone()));
    block_on(builder.run_local(async |_: Turn| Err(Failure::permanent("bad")))).unwrap();
    block_on(parked.close()).unwrap();
    folder.ok(REDRIVE);
}

#[test]
fn the_library_finds_a_restored_or_recreated_source_before_its_first_claim() {
    let folder = restored("orders", |folder| park(folder, "second"));
    let letters = Letters::new(folder.open("parked"));
    let groups = block_on(letters.list()).unwrap();
    for cause in ["was restored", "was replaced"] {
        let log = folder.open("orders");
        let offsets = log.offsets("s");
        let check = letters.check_redrive(&groups, &log, |partition| offsets.progress(partition));
        let error = block_on(futures::FutureExt::boxed(check)).unwrap_err();
        assert!(
            error.kind() == ErrorKind::Mismatch && error.to_string().contains(cause),
            "{error}"
        );
        block_on(log.close()).unwrap();
        fs::remove_dir_all(folder.path("orders")).unwrap();
    }
}
