//! A proxy that makes one Kafka broker on loopback seem distant.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// Returns the address to use instead of `broker`. Each response arrives `round_trip` late.
pub(crate) fn delay(broker: &str, round_trip: Duration) -> Result<String> {
    let broker: SocketAddrV4 =
        broker.parse().context("a round trip needs one broker, as IP:PORT")?;
    let listener = TcpListener::bind((*broker.ip(), 0))?;
    let own = listener.local_addr()?;
    // As in the broker's metadata.
    let encode =
        |port| [broker.ip().to_string().as_bytes(), &u32::from(port).to_be_bytes()].concat();
    let addresses = [broker.port(), own.port()].map(encode);
    spawn(move || {
        for client in listener.incoming().flatten() {
            let addresses = addresses.clone();
            spawn(move || serve(&client, &TcpStream::connect(broker)?, &addresses, round_trip));
        }
    });
    Ok(own.to_string())
}

fn serve(
    mut client: &TcpStream,
    mut server: &TcpStream,
    [from, to]: &[Vec<u8>; 2],
    round_trip: Duration,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    std::thread::scope(|scope| {
        let (responses, delayed) = mpsc::channel::<(Instant, Vec<u8>)>();
        scope.spawn(move || {
            let _ = io::copy(&mut client, &mut server);
            server.shutdown(Shutdown::Both)
        });
        scope.spawn(move || {
            let _ = delayed.iter().try_for_each(|(due, response)| {
                sleep(due.saturating_duration_since(Instant::now()));
                client.write_all(&response)
            });
            client.shutdown(Shutdown::Both)
        });
        loop {
            let mut length = [0; 4];
            server.read_exact(&mut length)?;
            let mut response = length.to_vec();
            server.take(u32::from_be_bytes(length).into()).read_to_end(&mut response)?;
            if let Some(at) = memchr::memmem::find(&response, from) {
                response[at..at + to.len()].copy_from_slice(to);
            }
            responses.send((Instant::now() + round_trip, response)).map_err(io::Error::other)?;
        }
    })
}
