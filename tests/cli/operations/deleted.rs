//! Records that retention has deleted before the subscription finished them.

use procession::ErrorKind;

use super::*;

#[test]
fn status_and_explain_report_deleted_records_with_the_command_that_continues() {
    let folder = with_orders();
    let run = || consume(folder.open("orders").subscribe("billing")).1.map(|it| it.kind());
    assert_eq!(run(), Some(ErrorKind::Exhausted));
    assert!(!folder.ok("status orders --json").contains("deleted"));

    folder.append("orders", (0..100).map(|_| Record::new("c", vec![0; 100_000])));
    let options = folder.options("orders").retain_bytes(0).trim_unfinished(true);
    let log = options.open_blocking().unwrap();
    let earliest = block_on(log.trim()).unwrap().earliest[0].get();
    block_on(log.close()).unwrap();
    assert_eq!(run(), Some(ErrorKind::Trimmed));

    let deleted = json!({"from": 2, "to": earliest});
    assert_eq!(folder.fields("status orders", "deleted"), json!([deleted]));
    assert_eq!(folder.fields("explain orders a", "state deleted"), json!(["unknown", deleted]));
    assert!(folder.ok("status orders").contains("uncommitted records were deleted"));
    let text = folder.ok("explain orders a");
    let seek = text.split_once("run: procession ").unwrap().1.trim_end();
    folder.ok(&format!("{seek} --execute"));
    assert_eq!(run(), None);
    assert_eq!(folder.fields("explain orders a", "state"), json!(["idle"]));
}
