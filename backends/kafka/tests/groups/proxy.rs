//! A proxy that adds what the mock cluster lacks: SASL logins and slow remote storage.
//!
//! Unlike `support::proxy`, it answers requests itself: the mock closes the connection at an unknown one.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

const FETCH: i16 = 1;
const SASL_HANDSHAKE: i16 = 17;
const API_VERSIONS: i16 = 18;
const SASL_AUTHENTICATE: i16 = 36;
const SASL_AUTHENTICATION_FAILED: i16 = 58;

/// Stands in for one broker. It ends with the process.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    broker: SocketAddr,
    /// How many logins were attempted.
    pub(crate) logins: AtomicU32,
    /// How many of the next logins are refused.
    pub(crate) refusals: AtomicU32,
    /// A fetch that waits for less than this returns nothing. Needs Fetch version 4.
    pub(crate) storage_latency_ms: AtomicI32,
}

impl Proxy {
    pub(crate) fn before(broker: &str) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, broker) = (listener.local_addr().unwrap(), broker.parse().unwrap());
        let (logins, refusals, storage_latency_ms) = Default::default();
        let proxy = Arc::new(Self { address, broker, logins, refusals, storage_latency_ms });
        let shared = Arc::clone(&proxy);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy = Arc::clone(&shared);
                thread::spawn(move || proxy.serve(client));
            }
        });
        proxy
    }

    /// Returns when either side closes its connection.
    fn serve(&self, mut client: TcpStream) -> io::Result<()> {
        let mut broker = TcpStream::connect(self.broker)?;
        loop {
            let request = read(&mut client)?;
            let response = match self.answer(&request) {
                Some(body) => [&request[4..8], &body].concat(),
                None => {
                    write(&mut broker, &request)?;
                    self.rewrite(&request, read(&mut broker)?)
                }
            };
            write(&mut client, &response)?;
        }
    }

    /// The body of the response, unless the broker gives it.
    fn answer(&self, request: &[u8]) -> Option<Vec<u8>> {
        match short(request, 0) {
            SASL_HANDSHAKE => Some([&[0, 0, 0, 0, 0, 1, 0, 5], &b"PLAIN"[..]].concat()),
            SASL_AUTHENTICATE => {
                let order = Ordering::SeqCst;
                self.logins.fetch_add(1, order);
                let refuses = self.refusals.try_update(order, order, |n| n.checked_sub(1));
                let code = if refuses.is_ok() { SASL_AUTHENTICATION_FAILED } else { 0 };
                Some([&code.to_be_bytes()[..], &[0, 7], b"refused", &[0; 4]].concat())
            }
            FETCH if short(request, 2) == 4 => {
                // The wait follows the client id and the replica id.
                let at = 10 + short(request, 8) as usize + 4;
                let wait_ms = i32::from_be_bytes(request[at..at + 4].try_into().unwrap());
                (wait_ms < self.storage_latency_ms.load(Ordering::SeqCst)).then(|| {
                    thread::sleep(Duration::from_millis(wait_ms as u64));
                    vec![0; 8]
                })
            }
            _ => None,
        }
    }

    /// Advertises SASL, and this proxy's address instead of the broker's.
    fn rewrite(&self, request: &[u8], mut response: Vec<u8>) -> Vec<u8> {
        if short(request, 0) == API_VERSIONS && short(request, 2) < 3 {
            response[9] += 2;
            let added = [SASL_HANDSHAKE, 0, 1, SASL_AUTHENTICATE, 0, 0];
            response.splice(10..10, added.into_iter().flat_map(i16::to_be_bytes));
        }
        let [theirs, ours] = [self.broker, self.address]
            .map(|at| [&b"127.0.0.1"[..], &u32::from(at.port()).to_be_bytes()].concat());
        for at in 0..response.len() {
            if response[at..].starts_with(&theirs) {
                response[at..at + ours.len()].copy_from_slice(&ours);
            }
        }
        response
    }
}

fn short(frame: &[u8], at: usize) -> i16 {
    i16::from_be_bytes([frame[at], frame[at + 1]])
}

fn read(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut size = [0; 4];
    from.read_exact(&mut size)?;
    let mut frame = vec![0; u32::from_be_bytes(size) as usize];
    from.read_exact(&mut frame)?;
    Ok(frame)
}

fn write(to: &mut TcpStream, frame: &[u8]) -> io::Result<()> {
    to.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat())
}
