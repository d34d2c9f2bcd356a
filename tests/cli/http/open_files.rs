//! More requests at a time than the limit of open files allows.

use std::fs::File;
use std::process::{Command, Stdio};
use std::sync::{Arc, RwLock};

use procession::Record;

use super::server::{Server, status};
use super::{Sidecar, consume};
use crate::support::Folder;

#[test]
fn the_soft_limit_is_raised_so_that_every_request_and_the_health_check_connect() {
    let (folder, gate) = (Folder::new(), Arc::new(RwLock::new(())));
    folder.append("log", (0..100).map(|key| Record::new(key.to_string(), "")));
    let waiting = Arc::clone(&gate);
    let server = Server::start(move |_| {
        drop(waiting.read());
        status(200)
    });
    let closed = gate.write().unwrap();
    let sidecar = start(&folder, "-Sn 64", &server);
    server.wait_for(100);
    assert!(sidecar.is("live") && !sidecar.messages().contains("ulimit"));
    drop(closed);
    sidecar.stop();
}

#[test]
fn a_hard_limit_that_is_too_low_gets_a_warning() {
    let (folder, server) = (Folder::new(), Server::start(|_| status(200)));
    folder.send("log", &[]);
    let sidecar = start(&folder, "-n 100", &server);
    assert!(sidecar.wait_for("may open 100 files").contains("--concurrency"));
}

fn start<'a>(folder: &'a Folder, limit: &str, server: &Server) -> Sidecar<'a> {
    let (words, errors) = (consume(server, "--concurrency 100 --admin 127.0.0.1:0"), "stderr");
    let child = Command::new("sh")
        .args(["-c", &format!("ulimit {limit} && exec \"$0\" {words}")])
        .arg(env!("CARGO_BIN_EXE_procession"))
        .current_dir(folder.path(""))
        .stdout(Stdio::null())
        .stderr(File::create(folder.path(errors)).unwrap())
        .spawn()
        .unwrap();
    Sidecar { folder, child, errors: errors.to_owned() }
}
