//! Wrong settings, wrong folders, and clients that break the protocol.

use std::io::{ErrorKind as Io, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::ErrorKind;
use procession_file::leases::{LeaseServer, LeaseWorker};

use crate::children::PATIENCE;
use crate::fixtures::*;

const VERSION: u8 = 2;
const ASK: u8 = 1;
const RENEW: u8 = 2;

fn frame(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32 + 8).to_le_bytes()[..], &[0; 8], body].concat()
}

fn hello(version: u8) -> Vec<u8> {
    frame(&[&b"\0PROCLEAS"[..], &[version, 0, 0, 0], b"\x03\0\0\0raw"].concat())
}

fn connect(site: &Site, first: &[u8]) -> UnixStream {
    // The folder's own path is too long for an address.
    let link = site.parent.path().join("link");
    let _ = std::os::unix::fs::symlink(&site.folder, &link);
    let mut stream = UnixStream::connect(link.join(".socket")).unwrap();
    stream.set_write_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(first).unwrap();
    stream
}

#[test]
fn a_worker_that_does_not_read_is_not_read_and_stalls_no_other() {
    let large = "x".repeat(900_000);
    let site = Site::new([("a", &*large), ("b", "small")]);
    let server = site.serve(site.subscribe(), SHORT);
    let mut deaf = connect(&site, &[hello(VERSION), frame(&[ASK])].concat());
    crate::children::wait_until(|| server.handle.counts().turns_open == 1);
    let worker = site.worker(|it| it);
    worker.expect("small", 1).send(Ok(())).unwrap();
    // Each renewal that the server read would add a response to its buffer.
    let renewals = frame(&[RENEW]).repeat(1000);
    let error = (0..1000).find_map(|_| deaf.write_all(&renewals).err()).unwrap();
    assert!(matches!(error.kind(), Io::BrokenPipe | Io::ConnectionReset), "{error}");
    server.warning("worker raw lost its lease");
    worker.expect(&large, 2).send(Ok(())).unwrap();
    worker.stop();
    assert_eq!(server.stop().records_done, 2);
}

#[test]
fn a_client_that_breaks_the_protocol_is_told_why_and_gets_no_turn() {
    let site = Site::new([("a", "0")]);
    let server = site.serve(site.subscribe(), LONG);
    for (first, cause) in [
        (hello(1), "the worker has protocol version 1, and the consumer has version 2"),
        (hello(9), "protocol version 9"),
        (frame(&[ASK]), "not a lease worker"),
        (b"GET / HTTP/1.1\r\n".to_vec(), "not a lease worker"),
    ] {
        let mut answer = Vec::new();
        connect(&site, &first).read_to_end(&mut answer).unwrap();
        assert!(String::from_utf8_lossy(&answer).contains(cause), "{answer:?}");
    }
    let summary = server.stop();
    assert_eq!((summary.turns_failed, summary.turns_cancelled), (0, 0));
}

#[test]
fn wrong_folders_and_settings_are_refused() {
    let site = Site::new([("a", "0")]);
    let log = site.parent.path().join("log");
    let bind = |folder| LeaseServer::bind(folder, site.subscribe().stream().unwrap());
    assert_eq!(bind(&log).unwrap_err().kind(), ErrorKind::Config);
    let server = bind(&site.folder).unwrap();
    assert_eq!(bind(&site.folder).unwrap_err().kind(), ErrorKind::Locked);
    let error = block_on(server.lease_duration(Duration::ZERO).run()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);

    let error = site.worker(|_| LeaseWorker::new(&log)).join().unwrap_err();
    assert!(
        error.kind() == ErrorKind::Mismatch && error.to_string().contains("LeaseServer::bind"),
        "{error}"
    );
    assert_eq!(site.worker(|it| it.concurrency(0)).join().unwrap_err().kind(), ErrorKind::Config);
    // It can be stopped while it waits for a server.
    assert_eq!(site.worker(|it| it).stop().connections, 0);
}

#[test]
fn turns_that_are_lost_together_spend_no_attempt_and_then_run_alone() {
    let site = Site::new([("a", "0"), ("b", "0")]);
    let server = site.serve(site.subscribe(), LONG);
    let held = || server.handle.workers().iter().map(|it| it.leases_held).collect::<Vec<_>>();
    for _ in 0..2 {
        let dying = connect(&site, &[hello(VERSION), frame(&[ASK]), frame(&[ASK])].concat());
        crate::children::wait_until(|| held() == [2]);
        drop(dying);
        crate::children::wait_until(|| held().is_empty());
        server.warning("worker raw lost its lease");
    }
    let worker = site.worker(|it| it.concurrency(2));
    for _ in 0..2 {
        let reply = worker.expect("0", 1);
        assert_eq!(held(), [1]);
        reply.send(Ok(())).unwrap();
    }
    // Other turns share the worker again.
    for key in ["a", "b"] {
        block_on(site.log.producer().send(procession_core::Record::new(key, "1"))).unwrap();
    }
    let replies = [worker.expect("1", 1), worker.expect("1", 1)];
    replies.into_iter().for_each(|reply| reply.send(Ok(())).unwrap());
    worker.stop();
    assert_eq!(server.stop().records_done, 4);
}
