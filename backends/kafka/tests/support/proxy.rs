//! A loopback proxy that lets a test see requests and change their responses.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use rdkafka::types::RDKafkaApiKey as Api;

/// A request, with its size before it.
pub(crate) struct Request(pub(crate) Vec<u8>);

impl Request {
    pub(crate) fn is(&self, api: Api) -> bool {
        self.number(4) == i16::from(api)
    }

    pub(crate) fn version(&self) -> i16 {
        self.number(6)
    }

    /// What follows the client id.
    pub(crate) fn body(&self) -> &[u8] {
        &self.0[14 + usize::try_from(self.number(12)).unwrap_or(0)..]
    }

    fn number(&self, at: usize) -> i16 {
        i16::from_be_bytes([self.0[at], self.0[at + 1]])
    }
}

type Change = dyn Fn(&Request, &mut Vec<u8>) + Send + Sync;

/// Stands in for all `brokers` until the process ends, and returns its addresses. `change` gets each response,
/// which starts with its size and its correlation id. Clearing it breaks the connection.
pub(crate) fn proxy(
    brokers: &str,
    change: impl Fn(&Request, &mut Vec<u8>) + Send + Sync + 'static,
) -> String {
    let listen =
        |broker: &str| (broker.parse().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let listeners: Vec<(SocketAddr, _)> = brokers.split(',').map(listen).collect();
    let places: Vec<_> =
        listeners.iter().map(|(broker, ours)| (*broker, ours.local_addr().unwrap())).collect();
    let addresses: Vec<_> = places.iter().map(|(_, ours)| ours.to_string()).collect();
    let change: Arc<Change> = Arc::new(move |request, response| {
        // Searching megabytes of records would take longer than the test.
        if !request.is(Api::Fetch) || response.len() < 4096 {
            replace_addresses(&places, response);
        }
        change(request, response);
        if let Some((size, rest)) = response.split_first_chunk_mut() {
            *size = u32::try_from(rest.len()).unwrap().to_be_bytes();
        }
    });
    for (broker, listener) in listeners {
        let change = Arc::clone(&change);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Ok(broker) = TcpStream::connect(broker) {
                    pass_on(client, broker, Arc::clone(&change)).unwrap();
                }
            }
        });
    }
    addresses.join(",")
}

/// Between one client and one broker, until either hangs up.
fn pass_on(mut client: TcpStream, mut broker: TcpStream, change: Arc<Change>) -> io::Result<()> {
    let (mut requests, mut responses) = (client.try_clone()?, broker.try_clone()?);
    let asked = Arc::new(Mutex::new(HashMap::new()));
    let asking = Arc::clone(&asked);
    thread::spawn(move || {
        while let Ok(frame) = read(&mut requests) {
            asking.lock().unwrap().insert(frame[8..12].to_vec(), Request(frame.clone()));
            if broker.write_all(&frame).is_err() {
                break;
            }
        }
        let _ = broker.shutdown(Shutdown::Both);
    });
    thread::spawn(move || {
        while let Ok(mut frame) = read(&mut responses) {
            let request = asked.lock().unwrap().remove(&frame[4..8]).unwrap();
            change(&request, &mut frame);
            if frame.is_empty() || client.write_all(&frame).is_err() {
                break;
            }
        }
        let _ = client.shutdown(Shutdown::Both);
    });
    Ok(())
}

/// Directs a client that is sent to a broker to the proxy.
fn replace_addresses(places: &[(SocketAddr, SocketAddr)], frame: &mut [u8]) {
    let bytes = |place: SocketAddr| {
        [place.ip().to_string().as_bytes(), &u32::from(place.port()).to_be_bytes()].concat()
    };
    for (theirs, ours) in places.iter().map(|(theirs, ours)| (bytes(*theirs), bytes(*ours))) {
        for at in 0..frame.len() {
            if frame[at..].starts_with(&theirs) {
                frame[at..at + ours.len()].copy_from_slice(&ours);
            }
        }
    }
}

/// A request or a response, with its size before it.
fn read(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 4];
    from.read_exact(&mut frame)?;
    let size = u32::from_be_bytes([frame[0], frame[1], frame[2], frame[3]]) as usize;
    frame.resize(4 + size, 0);
    from.read_exact(&mut frame[4..])?;
    Ok(frame)
}
