//! `migrate`, `create` and `retention`, and what the other commands do to older tables.

use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::executor::block_on;
use procession::postgres::migrations;
use procession::{Log, Progress, Record};
use rustix::process::Signal;
use serde_json::json;

use crate::support::{Folder, wait_until};

const LIMITS: &str = "retain_for_ms retain_bytes";
const VERSION: &str = "SELECT max(version) FROM procession_log_migrations";

#[test]
#[ignore = "needs scripts/postgres"]
fn a_database_is_set_up_by_commands() {
    let (folder, url) = (Folder::new(), database(0));
    assert!(folder.ok(&format!("migrate {url}")).contains("installed"));
    assert!(folder.ok(&format!("migrate {url}")).contains("up to date"));
    check_limits(&folder, &format!("{url}?log=orders"));
    let ended = folder.run(&format!("status {url}?log=orders&retain_for=7d&password=a&secret"));
    assert!(
        ended.err.contains("unknown URL parameter \"retain_for\"") && !ended.err.contains("secret"),
        "{ended:?}"
    );
}

#[test]
fn a_file_log_applies_its_stored_limits_unless_a_handle_has_its_own() {
    let folder = Folder::new();
    folder.append("log", (0..20).map(|_| Record::new("a", vec![0; 500_000])));
    let running = folder.open("log");
    assert!(folder.ok("retention log --retain-bytes 1MiB").contains("restart"));
    block_on(running.close()).unwrap();
    let (with_own, without) =
        (folder.options("log").retain_bytes(100 << 20), folder.options("log"));
    for (options, is_trimmed) in [(with_own, false), (without, true)] {
        let log = options.open_blocking().unwrap();
        assert_eq!(block_on(log.trim()).unwrap().earliest[0].get() > 0, is_trimmed);
        block_on(log.close()).unwrap();
    }
    let shared = folder.options("log").shared().open_blocking().unwrap();
    assert_eq!(shared.cleanup_policy().retain_bytes, Some(1 << 20));
    assert!(!folder.ok("retention log").contains("restart"));

    check_limits(&folder, "other");
    folder.write("other/controls-retention", "procession");
    folder.run("retention other").fails(&["damaged; delete it"]);
}

fn check_limits(folder: &Folder, log: &str) {
    folder.run(&format!("retention {log} --retain-for 1d")).fails(&[]);
    assert_eq!(
        folder.fields(&format!("create {log} --partitions 2 --retain-for 1h"), "partitions"),
        json!([2])
    );
    assert!(folder.run(&format!("create {log} --partitions 3")).err.contains("procession resize"));
    assert_eq!(
        folder.fields(&format!("retention {log} --retain-bytes 2GB"), LIMITS),
        json!([3_600_000, 2_000_000_000])
    );
    folder.ok(&format!("retention {log} --retain-for none"));
    for bad in ["for 7", "for 0s", "bytes 0", "bytes 1,5GB", "bytes 99999999999TB", "bytes 5d"] {
        folder.refuses(&format!("retention {log} --retain-{bad}"), 2, "or `none`");
    }
    assert_eq!(
        folder.ok(&format!("retention {log}")),
        "retention deletes finished records beyond 2GB\n"
    );
}

#[test]
#[ignore = "needs scripts/postgres"]
fn reading_commands_and_dry_runs_migrate_nothing() {
    let (folder, url) = (Folder::new(), database(9));
    psql(&url, "SELECT procession_log_create('parked', 1), procession_send('orders', 'a', 'paid')");
    let progress = STANDARD.encode(Progress::default().to_bytes());
    psql(
        &url,
        &format!(
            "SELECT procession_log_claim(uuid, 's', 0, 1, 0, decode('{progress}', 'base64')) FROM procession_logs"
        ),
    );
    let log = format!("{url}?log=orders");
    assert!(folder.ok(&format!("cat {log}")).contains("paid"));
    for words in [
        format!("status {log}"),
        format!("retention {log}"),
        format!("explain {log} a --subscription s"),
        format!("seek {log} --subscription s --to latest"),
        format!("skip {log} --subscription s --partition 0 --offset 0"),
        format!("remove-subscription {log} --subscription s"),
    ] {
        folder.ok(&words);
    }
    folder.run(&format!("parked list --log {url}?log=parked")).fails(&["no parked records"]);
    assert_eq!(psql(&url, VERSION), "9");

    let url = database(3);
    folder.run(&format!("status {url}?log=orders")).fails(&["procession migrate"]);
    assert_eq!(psql(&url, VERSION), "3");
}

#[test]
#[ignore = "needs scripts/postgres"]
fn a_migration_ends_if_its_client_is_killed_and_commits_if_that_freezes() {
    let (folder, url) = (Folder::new(), database(3));
    let until = |condition: &str, count: &str| {
        let sql = format!(
            "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND {condition}"
        );
        wait_until(|| psql(&url, &sql) == count);
    };
    // It ends with its input.
    let send = "BEGIN; SELECT procession_send('orders', 'a', '')";
    let mut sender =
        psql_command(&url, send).args(["-f", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    until("state = 'idle in transaction'", "1");
    let start = || {
        let running = folder.start(&format!("migrate {url}"));
        until("wait_event = 'PgSleep'", "1");
        running
    };
    // PostgreSQL 13 cannot notice it.
    if psql(&url, "SELECT current_setting('server_version_num')::INT >= 140000") == "t" {
        start().signal(Signal::KILL);
        until("backend_type = 'client backend' AND application_name <> 'psql'", "0");
    }
    let frozen = start();
    frozen.stop();
    sender.wait().unwrap();
    wait_until(|| psql(&url, VERSION) == migrations().len().to_string());
}

/// The URL of a new database with this many migrations. If it has any, it has the log `orders`.
pub(super) fn database(version: usize) -> String {
    let (server, name) =
        (std::env::var("PROCESSION_POSTGRES").unwrap(), format!("cli_{}", fastrand::u64(..)));
    psql(&server, &format!("CREATE DATABASE {name}"));
    let url = format!("{}/{name}", server.rsplit_once('/').unwrap().0);
    for migration in &migrations()[..version] {
        psql(&url, migration.sql);
    }
    if version > 0 {
        psql(&url, "SELECT procession_log_create('orders', 1)");
    }
    url
}

fn psql(url: &str, sql: &str) -> String {
    let output = psql_command(url, sql).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn psql_command(url: &str, sql: &str) -> Command {
    let mut command =
        Command::new(format!("{}/bin/psql", std::env::var("PROCESSION_POSTGRES_STATE").unwrap()));
    command.args(["-qAtX", url, "-c", sql]);
    command
}

#[test]
#[ignore = "needs scripts/postgres"]
fn a_role_that_does_not_see_the_tables_installs_no_others() {
    let (folder, url) = (Folder::new(), database(0));
    psql(&url, "CREATE SCHEMA events");
    folder.ok(&format!("migrate {url}?options=-csearch_path%3Devents"));
    folder.run(&format!("create {url}?log=orders")).fails(&["exist in schema events"]);
    folder
        .pipe("k,n\na,1\n", &format!("send {url}?log=orders --key k"))
        .fails(&["exist in schema events"]);
    assert_eq!(psql(&url, "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"), "0");
}

#[test]
#[ignore = "needs scripts/postgres"]
fn commands_that_write_migrate_old_tables() {
    let folder = Folder::new();
    for words in [
        "parked redrive --all --log",
        "dead discard --all --execute --log",
        "remove-subscription --subscription s --execute",
        "retention --retain-for 1d",
        "resize --partitions 2",
        "init --subscription s",
    ] {
        let url = database(3);
        let ended = folder.run(&format!("{words} {url}?log=orders"));
        assert_eq!(psql(&url, VERSION), migrations().len().to_string(), "{words}: {ended:?}");
    }
}

#[test]
#[ignore = "needs scripts/postgres"]
fn the_roles_of_the_guide_and_init_need_no_superuser() {
    let (folder, url) = (Folder::new(), database(0));
    let owner = url.rsplit('/').next().unwrap();
    psql(
        &url,
        &format!("CREATE ROLE {owner} LOGIN CREATEROLE; ALTER DATABASE {owner} OWNER TO {owner}"),
    );
    let url_of = |suffix| url.replacen("postgres@", &format!("{owner}{suffix}:secret@"), 1);
    let guide = include_str!("../../../docs/postgres-operations.md");
    let section = guide.split_once("## Use least privilege").unwrap().1;
    let run_block = |number| {
        let sql = section.split("<<'SQL'").nth(number).unwrap().split("\nSQL").next().unwrap();
        // Roles belong to the whole server.
        folder.write(
            "sql",
            sql.replace(" migrator", &format!(" {owner}_migrator"))
                .replace(" app", &format!(" {owner}_app")),
        );
        let mut psql = psql_command(&url_of(""), "");
        assert!(
            psql.args(["-v", "ON_ERROR_STOP=1", "-f"])
                .arg(folder.path("sql"))
                .status()
                .unwrap()
                .success()
        );
    };
    run_block(1);
    folder.ok(&format!("migrate {}", url_of("_migrator")));
    run_block(2);
    crate::init::check(&folder, &format!("{}?log=orders", url_of("_app")), "billing");
}
