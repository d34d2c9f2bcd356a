//! What `consume` does with a failing record if its options name no policy.

use super::server::{Server, status};
use super::to_end;
use crate::support::Folder;

/// `source` is what `consume` reads, `log` an empty log in it, and `park` the default park log of the subscription.
pub(crate) fn check_default_policy(source: &str, log: &str, subscription: &str, park: &str) {
    let folder = Folder::new();
    let server = Server::start(|it| status(if it.text().contains("bad") { 422 } else { 200 }));
    let consume = format!("consume {source} --subscription {subscription} --until-end");
    let push = format!("{consume} --http {}", server.url());
    let rows = "k,n\na,bad\na,later\nb,good\n";
    folder.pipe(rows, &format!("send {log} --key k")).ok();

    folder.run(&push).set_aside();
    let mut sent = server.bodies();
    sent.sort();
    assert_eq!(sent, [r#"{"k":"a","n":"bad"}"#, r#"{"k":"b","n":"good"}"#]);
    // Nothing new is parked.
    folder.ok(&push);

    folder.ok(&format!("parked redrive --log {park} a"));
    let redriven = folder.ok(&format!("{consume} --exec cat"));
    assert_eq!(redriven, r#"{"k":"a","n":"bad"}{"k":"a","n":"later"}"#);
}

#[test]
fn a_rejected_record_parks_its_key_beside_the_source_and_changes_the_exit_code() {
    check_default_policy("log", "log", "s", "s-parked");
}

#[test]
fn no_log_is_created_for_printing_or_under_another_policy() {
    let folder = Folder::new();
    folder.send("log", &[("a", "1")]);
    folder.write("c.toml", "on_exhausted = 'stop'");
    let consume = "consume log --subscription s --until-end";
    folder.run(&format!("{consume} --config c.toml --exec exit 65")).fails(&[]);
    assert_eq!(folder.ok(consume), "0:0\ta\t1\n");
    assert!(!folder.path("s-parked").exists());
}

#[test]
fn until_end_fails_if_the_last_records_always_fail_and_the_next_run_has_them() {
    for batch in ["", "--http-batch 5"] {
        let (folder, server) = (Folder::new(), Server::start(|_| status(500)));
        let keys = Vec::from_iter((0..12).map(|n| n.to_string()));
        folder.send("log", &Vec::from_iter(keys.iter().map(|key| (key.as_str(), "1"))));
        folder.write("c.toml", "retry_for = '1s'");
        to_end(&folder, &server, &format!("--config c.toml {batch}")).fails(&[]);
        let again = folder.ok("consume log --subscription s --until-end --exec cat");
        assert_eq!(again.len(), 12, "{batch}");
    }
}
