//! The commands on logs in PostgreSQL.

mod setup;

use serde_json::json;

use crate::support::Folder;

/// The URL of an empty database.
pub(crate) fn new_database() -> String {
    setup::database(0)
}

#[test]
#[ignore = "needs scripts/postgres"]
fn every_command_takes_a_url_and_none_prints_its_password() {
    let server = std::env::var("PROCESSION_POSTGRES").unwrap().replacen('@', ":secret@", 1);
    let id = fastrand::u64(..);
    let (log, park) = (format!("{server}?log=orders-{id}"), format!("{server}?log=parked-{id}"));
    let folder = Folder::new();
    let ok = |words: String| {
        let ended = folder.run(&words);
        assert!(!format!("{ended:?}").contains("secret"), "{ended:?}");
        ended.ok()
    };
    folder.run(&format!("cat {log}")).fails(&[]);
    folder.write("orders.csv", "order,step\na,bad\nb,paid\na,shipped\n");
    let sent = folder.run(&format!("send {log} --file orders.csv --key order --partitions 1"));
    assert!(sent.err.contains("created the log") && !sent.err.contains("secret"), "{sent:?}");
    sent.ok();
    assert_eq!(ok(format!("cat {log} --json")).lines().count(), 3);
    let consume = format!("consume {log} --subscription s --until-end --park {park}");
    folder.run(&format!("{consume} --exec if grep -q bad; then exit 65; fi")).set_aside();
    let status = format!("status {log} --subscription s");
    assert_eq!(folder.fields(&status, "lag has_parked_groups"), json!([0, true]));
    assert!(ok(format!("explain {log} a --subscription s --park {park}")).contains("redrive"));
    ok(format!("parked redrive --log {park} a"));
    assert_eq!(ok(format!("{consume} --json")).lines().count(), 2);
    ok(format!("seek {log} --subscription s --to -1h --execute"));
    ok(format!("skip {log} --subscription s --partition 0 --offset 1 --execute"));
    assert_eq!(folder.fields(&status, "lag"), json!([2]));
    assert_eq!(folder.fields(&format!("resize {log} --partitions 4"), "from to"), json!([1, 4]));
}

#[test]
fn a_refused_url_is_not_repeated() {
    let url = "postgres://me:secret@127.0.0.1/db";
    for words in [
        url.to_owned(),
        format!("cat {url}"),
        format!("cat a {url}"),
        "status jdbc:postgresql://127.0.0.1/db?password=secret".to_owned(),
        format!("verify {url}?log=a"),
        format!("send orders --key order --file {url}"),
        format!("send orders --key order --file={url}?log=a"),
        "send orders --key order --file password=secret".to_owned(),
        format!("admin status --url 127.0.0.1:1 --token-file {url}"),
    ] {
        let ended = Folder::new().run(&words);
        assert!(ended.code != Some(0) && !ended.err.contains("secret"), "{ended:?}");
    }
}

#[test]
#[ignore = "needs scripts/postgres"]
fn parked_keys_are_selected_by_their_error() {
    let (server, id) = (std::env::var("PROCESSION_POSTGRES").unwrap(), fastrand::u64(..));
    let [log, park] = ["orders", "parked"].map(|name| format!("{server}?log={name}-{id}"));
    crate::letters::errors::check_selection_by_error(&log, &park);
}

#[test]
#[ignore = "needs scripts/postgres"]
fn a_pause_of_a_sidecar_outside_its_subscription_has_the_right_exit_code() {
    let server = std::env::var("PROCESSION_POSTGRES").unwrap();
    let log = format!("{server}?log=outside-{}", fastrand::u64(..));
    crate::http::check_actions_from_outside(&Folder::new(), &log);
}

#[test]
#[ignore = "needs scripts/postgres"]
fn a_handler_without_a_policy_gets_the_park_log_of_the_production_call() {
    let server = std::env::var("PROCESSION_POSTGRES").unwrap();
    let name = format!("default-{}", fastrand::u64(..));
    let (log, park) = (format!("{server}?log={name}"), format!("{server}?log={name}-parked"));
    crate::http::check_default_policy(&log, &log, &name, &park);
}
