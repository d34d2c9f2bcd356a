//! The server's thread, port and connections.

use std::io::{Read, Write};
use std::net::TcpListener;

use procession_core::ErrorKind;

use crate::support::{App, Client, block_on, wait_until};

#[test]
fn a_slow_client_is_disconnected_and_delays_no_other() {
    let app = App::parking();
    let client = app.serve();
    let (silent, mut slow) = (client.connect(), client.connect());
    slow.write_all(b"GET /api/status HTTP/1.1\r\nHost: loc").unwrap();
    client.get("/health/live").ok();
    for mut stream in [silent, slow] {
        stream.read_to_end(&mut Vec::new()).expect("the server closes the connection");
    }
}

#[test]
fn dropping_the_server_closes_its_port_also_inside_a_runtime() {
    let app = App::parking();
    let server = block_on(async { app.admin().serve("127.0.0.1:0") }).unwrap();
    let (address, client) = (server.address(), Client::at(server.address().port()));
    assert_eq!(server.url(), format!("http://{address}/"));
    let mut open = client.connect();
    client.get("/health/live").ok();
    block_on(async { drop(server) });
    assert_eq!(open.read(&mut [0]).unwrap(), 0);
    wait_until(|| TcpListener::bind(address).is_ok());
}

#[test]
fn an_unusable_address_is_an_error() {
    let (app, taken) = (App::parking(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = taken.local_addr().unwrap();
    let error = app.admin().serve(address).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains(&address.to_string()), "{error}");
    let error = app.admin().serve("9464").unwrap_err();
    assert!(error.kind() == ErrorKind::Config && error.to_string().contains("HOST:PORT"));
}
