//! A member of a shared file log whose primary does not answer ends its work before its lease ends.

use rustix::process::{Pid, Signal, kill_process};

use super::Sidecar;
use super::handovers::is_running;
use crate::support::{Folder, wait_until};

/// Logs its attempt. The first run does not end.
const SCRIPT: &str =
    "echo $PROCESSION_ATTEMPT >> ran; [ -e pid ] || { echo $$ > pid; exec sleep 600; }";

#[test]
fn a_command_is_killed_when_the_lease_cannot_be_renewed_and_spends_no_attempt() {
    let folder = Folder::new();
    folder.send("log", &[("a", "slow")]);
    folder.write("ran", "");
    let primary = Sidecar::start(&folder, "consume log --subscription other --exec touch primary");
    wait_until(|| folder.path("primary").exists());
    let member = Sidecar::start(&folder, &format!("consume log --subscription s --exec {SCRIPT}"));
    wait_until(|| folder.path("pid").exists() && folder.read("pid").ends_with('\n'));

    kill_process(Pid::from_child(&primary.child), Signal::STOP).unwrap();
    assert!(member.wait_for("cancelling the turns of").contains("lease"));
    wait_until(|| !is_running(&folder.read("pid")));
    assert_eq!(folder.read("ran"), "1\n");

    kill_process(Pid::from_child(&primary.child), Signal::CONT).unwrap();
    wait_until(|| folder.read("ran") == "1\n1\n");
    member.stop();
    primary.stop();
}
