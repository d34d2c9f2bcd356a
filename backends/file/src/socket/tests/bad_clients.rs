//! Clients that break the protocol or exceed its limits.

use std::io::{ErrorKind as Io, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use procession_core::{Error, ErrorKind};

use super::support::{append, assert_error, connect, contents, open, options, outcome};
use crate::FileLog;
use crate::socket::address;
use crate::socket::protocol::{MAGIC, Request, Response, VERSION, decode, encode};
use crate::socket::server::CONNECTIONS_MAX;

const PATIENCE: Duration = Duration::from_secs(60);

fn frame(request: &Request) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes, 1, request);
    bytes
}

fn hello(log: &FileLog, version: u32) -> Vec<u8> {
    let folder = address::folder_id(log.path()).unwrap();
    frame(&Request::Hello { magic: MAGIC, version, folder, timeout: PATIENCE })
}

fn send(log: &FileLog, bytes: &[u8]) -> UnixStream {
    let mut stream = address::connect(log.path()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.set_write_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(bytes).unwrap();
    stream
}

/// Reads until the primary disconnects, and returns the error in its `Goodbye`.
fn goodbye(mut stream: UnixStream) -> Option<Error> {
    let mut bytes = Vec::new();
    let ended = stream.read_to_end(&mut bytes);
    assert!(ended.as_ref().err().is_none_or(|e| e.kind() == Io::ConnectionReset), "{ended:?}");
    let mut rest = &bytes[..];
    while let Some(frame) = decode(rest, usize::MAX).unwrap() {
        if let Response::Goodbye { error } = frame.message {
            return Some(error);
        }
        rest = &rest[frame.bytes..];
    }
    None
}

#[test]
fn a_bad_frame_or_version_ends_only_its_own_connection_with_the_cause() {
    let (_parent, log) = open();
    let client = connect(log.path()).unwrap();
    let after_hello = |bytes: &[u8]| [&hello(&log, VERSION), bytes].concat();
    let cases = [
        (hello(&log, 2), ErrorKind::Version, "version 3, but the client uses version 2"),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), ErrorKind::TooLarge, "the limit is 1024"),
        (frame(&Request::Synced), ErrorKind::Corrupt, "malformed"),
        (after_hello(&[0xff; 4]), ErrorKind::TooLarge, "a frame has 4294967295 bytes"),
        (after_hello(&[0; 4]), ErrorKind::Corrupt, "malformed"),
        (after_hello(&[9, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 99]), ErrorKind::Corrupt, "malformed"),
        (after_hello(&hello(&log, VERSION)), ErrorKind::Corrupt, "malformed"),
    ];
    for (number, (bytes, kind, cause)) in cases.into_iter().enumerate() {
        assert_error(&goodbye(send(&log, &bytes)).unwrap(), kind, cause);
        assert_eq!(outcome(append(&client, number)).unwrap(), number as u64);
    }
}

#[test]
fn a_client_that_does_not_read_or_greet_is_disconnected_and_delays_no_other() {
    let (_parent, log) = open();
    let (silent, mut deaf) = (send(&log, &[]), send(&log, &hello(&log, VERSION)));
    let flood = std::thread::spawn(move || {
        let (requests, mut sent) = (frame(&Request::Synced).repeat(1000), 0);
        loop {
            match deaf.write_all(&requests) {
                Ok(()) => sent += requests.len(),
                Err(e) => return (sent, e.kind()),
            }
            assert!(sent < 4 << 20, "the primary buffers responses without a limit");
        }
    });
    let client = connect(log.path()).unwrap();
    (0..10).for_each(|number| _ = outcome(append(&client, number)).unwrap());
    let (sent, kind) = flood.join().unwrap();
    assert!(matches!(kind, Io::BrokenPipe | Io::ConnectionReset), "{kind:?} after {sent} bytes");
    assert!(goodbye(silent).is_none());
    assert_eq!(contents(&client).len(), 10, "an idle client stays connected");
}

#[test]
fn a_client_that_does_not_read_does_not_keep_the_log_locked() {
    let (_parent, log) = open();
    let path = log.path().to_owned();
    let requests = [hello(&log, VERSION), frame(&Request::Synced).repeat(30_000)].concat();
    let _clients = [send(&log, &requests), send(&log, &[1]), send(&log, &[])];
    drop(log);
    options(&path).open_blocking().unwrap();
}

#[test]
fn connections_beyond_the_limit_are_refused_until_one_ends() {
    let (_parent, log) = open();
    let mut clients: Vec<_> =
        (0..CONNECTIONS_MAX).map(|_| send(&log, &hello(&log, VERSION))).collect();
    assert_error(
        &connect(log.path()).unwrap_err(),
        ErrorKind::Unavailable,
        "already has 64 clients",
    );
    clients.pop().unwrap().shutdown(std::net::Shutdown::Both).unwrap();
    connect(log.path()).unwrap();
}
