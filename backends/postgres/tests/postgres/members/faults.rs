//! Members that lose the network or the server.

use std::process::Command;

use procession_core::{Commit, Committed, Offset, Progress};
use tempfile::TempDir;

use super::*;

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn a_member_that_is_cut_off_is_replaced_within_its_lease_plus_a_second() {
    let db = database().await;
    let (link, log) = (Link::to(&db.url).await, open(&db.pool, SHORT_LEASE).await);
    let members = pair([&link.url, &db.url], SHORT_LEASE).await;
    let [cut_off, heir] = &members;
    // A busy machine can make a round late, but never early.
    for round in 1.. {
        link.set_cut(true);
        let cut_at = Instant::now();
        let left = "SELECT min(left_ms) FROM procession_log_leaseholders('s')";
        let left = Duration::from_millis(number(&db.pool, left).await.cast_unsigned());
        heir.owns(PARTITIONS).await;
        let takeover = cut_at.elapsed();
        println!("takeover after {takeover:?}, with a lease of {SHORT_LEASE:?}");
        assert!(takeover >= left, "{takeover:?} is before the end of the lease in {left:?}");
        send(&log, 40 * (round - 1)..40 * round).await;
        committed(&log).await;
        link.set_cut(false);
        heir.owns(2).await;
        cut_off.owns(2).await;
        assert_once(&members, 40 * round);
        if takeover < SHORT_LEASE + Duration::from_secs(1) {
            break;
        }
        assert!(round < 3, "the takeover took {takeover:?}");
    }
    for member in members {
        member.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn an_outage_that_outlasts_the_leases_of_all_members_moves_nothing() {
    let db = database().await;
    let link = Link::to(&db.url).await;
    let members = pair([&link.url, &link.url], SHORT_LEASE).await;
    let revoked = members.each_ref().map(Member::revoked);
    link.set_cut(true);
    let living = "SELECT count(*) FROM procession_log_leaseholders('s')";
    eventually("the leases end", async || number(&db.pool, living).await == 0).await;
    link.set_cut(false);
    continue_undisturbed(members, revoked, &open(&db.pool, SHORT_LEASE).await, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/postgres"]
async fn members_keep_their_partitions_through_a_restart_and_a_crash_of_the_server() {
    let (server, url) = OwnServer::start();
    let url = url.as_str();
    let members = pair([url, url], DEFAULT_LEASE).await;
    let revoked = members.each_ref().map(Member::revoked);
    let log = open(&PgPool::connect(url).await.unwrap(), DEFAULT_LEASE).await;
    server.run(&["restart"]);
    send(&log, 0..40).await;
    server.run(&["restart", "--crash"]);
    continue_undisturbed(members, revoked, &log, 40).await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn the_previous_owner_cannot_commit_after_a_crash_of_the_server() {
    let (server, url) = OwnServer::start();
    let log = open(&PgPool::connect(&url).await.unwrap(), DEFAULT_LEASE).await;
    let (store, partition) = (log.store(), Partition::new(0));
    let key = Key { subscription: "s".into(), log: log.info().uuid, partition };
    let (epoch, _) = store.claim(&key, Epoch::FIRST, Some(Offset::ZERO)).await.unwrap().unwrap();
    let heir = Member::start(&log);
    heir.owns(PARTITIONS).await;
    server.run(&["restart", "--crash"]);
    let (before, progress) = (store.read(&key).await.unwrap(), Progress::at(Offset::new(7)));
    let results = store.commit(&[Commit { key: &key, epoch, progress: &progress }]).await.unwrap();
    assert!(matches!(results[..], [Committed::Fenced(_)]), "{results:?}");
    assert_eq!(store.read(&key).await.unwrap(), before);
    heir.stop().await;
}

#[tokio::test]
#[ignore = "needs scripts/postgres"]
async fn after_a_promotion_nothing_is_assigned_until_the_earlier_leases_have_ended() {
    let db = database().await;
    let members = pair([&db.url, &db.url], SHORT_LEASE).await;
    let promoted_at = Instant::now();
    let promote = "CREATE OR REPLACE FUNCTION procession_log_origin() RETURNS TEXT LANGUAGE sql AS $$ SELECT 'new' $$";
    execute(&db.pool, promote).await;
    members[0].owns(0).await;
    members[1].owns(0).await;
    members[0].owns(2).await;
    assert!(promoted_at.elapsed() >= SHORT_LEASE);
    members[1].owns(2).await;
    let revoked = members.each_ref().map(Member::revoked);
    continue_undisturbed(members, revoked, &open(&db.pool, SHORT_LEASE).await, 0).await;
}

/// The members handle 40 more records, repeat none, and have lost no more partitions than `revoked`.
async fn continue_undisturbed(
    members: [Member; 2],
    revoked: [usize; 2],
    log: &PostgresLog,
    sent: u32,
) {
    send(log, sent..sent + 40).await;
    committed(log).await;
    assert_once(&members, sent + 40);
    assert_eq!(members.each_ref().map(Member::revoked), revoked);
    for member in members {
        member.stop().await;
    }
}

/// A server of `scripts/postgres` that no other test uses.
struct OwnServer(TempDir);

impl OwnServer {
    /// Also returns its URL.
    fn start() -> (Self, String) {
        let server = Self(tempfile::tempdir().unwrap());
        let variables = server.run(&["start"]);
        let url = variables.lines().find_map(|it| it.strip_prefix("export PROCESSION_POSTGRES="));
        (server, url.unwrap().to_owned())
    }

    fn run(&self, arguments: &[&str]) -> String {
        let mut script = Command::new("bash");
        script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/postgres"));
        let output = script
            .args(arguments)
            .arg("--state")
            .arg(self.0.path().join("state"))
            .output()
            .unwrap();
        assert!(output.status.success() || std::thread::panicking(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for OwnServer {
    fn drop(&mut self) {
        self.run(&["stop"]);
    }
}
