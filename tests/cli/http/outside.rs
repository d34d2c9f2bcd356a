//! Admin commands to a sidecar that waits outside its subscription, because its service is down.

use super::Sidecar;
use super::server::{Server, status};
use crate::support::{Folder, wait_until};

const ADMIN: &str = "--admin 127.0.0.1:0 --admin-token-file token";

fn admin(sidecar: &Sidecar<'_>, words: &str) -> String {
    format!("admin --url {} --token-file token {words}", sidecar.wait_for("admin: "))
}

/// An action succeeds while the subscription has no member, and fails once it misses one.
pub(crate) fn check_actions_from_outside(folder: &Folder, log: &str) {
    folder.write("token", "secret");
    folder.write("c.toml", "tenant_separator = \"/\"");
    folder.pipe("k\nx/a\n", &format!("send {log} --key k")).ok();
    let (down, up) = (Server::stopped(|_| status(200)), Server::start(|_| status(200)));
    let consume = format!("consume {log} --subscription s{} --config c.toml", fastrand::u64(..));
    let outside = Sidecar::start(folder, &format!("{consume} --http {} {ADMIN}", down.url()));
    wait_until(|| outside.get("/health/ready").contains("circuit"));
    for target in ["--all", "x/a", "--tenant x"] {
        for (verb, result) in [("pause", "paused "), ("resume", "resumed ")] {
            let printed = folder.ok(&admin(&outside, &format!("{verb} {target}")));
            assert!(printed.starts_with(result), "{printed}");
        }
    }
    let ended = folder.run(&admin(&outside, "pause --all"));
    assert!(ended.err.contains("the subscription has no member now"), "{ended:?}");
    assert!(outside.get("/health/ready").contains("paused"));
    // These need an owner, and change nothing.
    for words in ["pause --partition 0", "retry x/a", "seek --to earliest --execute"] {
        folder.run(&admin(&outside, words)).fails(&[]);
    }

    let _member =
        Sidecar::start(folder, &format!("{consume} --http {} --member-name two", up.url()));
    up.wait_for(1);
    folder.run(&admin(&outside, "pause --all")).fails(&["it applies only to", "with two"]);
}

#[test]
fn the_exit_code_says_whether_an_action_has_reached_all_members() {
    check_actions_from_outside(&Folder::new(), "log");
}

#[test]
fn a_peer_that_is_down_does_not_count_but_a_member_that_is_no_peer_does() {
    let folder = Folder::new();
    folder.write("token", "secret");
    folder.send("log", &[("a", "1")]);
    let (down, up) = (Server::stopped(|_| status(200)), Server::start(|_| status(200)));
    // Its port is reserved, and refuses connections.
    let url = down.url();
    let peer = url.split('/').nth(2).unwrap();
    let outside =
        Sidecar::start(&folder, &super::consume(&down, &format!("{ADMIN} --admin-peer {peer}")));
    wait_until(|| outside.get("/health/ready").contains("circuit"));
    assert!(folder.ok(&admin(&outside, "pause --all")).starts_with("paused"));

    let _member = Sidecar::start(&folder, &super::consume(&up, "--member-name two"));
    up.wait_for(1);
    folder.run(&admin(&outside, "pause --all")).fails(&["two (no peer answered"]);
}
