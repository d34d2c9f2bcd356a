//! An HTTP server on loopback that records its requests and answers as a test says.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use tokio::net::TcpSocket;

use crate::support::wait_until;

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) line: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
    pub(crate) at: Instant,
    /// How many requests the server got before it.
    pub(crate) number: usize,
    pub(crate) connection: usize,
}

impl Request {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    #[track_caller]
    pub(crate) fn header(&self, name: &str) -> &str {
        self.get(name).unwrap_or_else(|| panic!("no {name} in {self:?}"))
    }

    pub(crate) fn key(&self) -> &str {
        self.header("ce-partitionkey")
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap()
    }
}

pub(crate) enum Reply {
    /// Writes these bytes, and keeps the connection.
    Raw(String),
    Close,
    /// Writes this status with a body that never ends.
    Endless(u16),
    /// Writes this status, and never sends the body that it announces.
    Stalled(u16),
    /// Writes the status 200 and a body of this length, and then works for a time. The body ends only if `succeeds`.
    Streamed {
        bytes: usize,
        work: Duration,
        succeeds: bool,
    },
}

pub(crate) fn status(code: u16) -> Reply {
    reply(code, "", "")
}

/// Each of the `headers` ends with a line break.
pub(crate) fn reply(code: u16, headers: &str, body: &str) -> Reply {
    Reply::Raw(format!(
        "HTTP/1.1 {code} X\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    ))
}

struct Shared {
    answer: Box<dyn Fn(&Request) -> Reply + Send + Sync>,
    requests: Mutex<Vec<Request>>,
    streams: Mutex<Vec<TcpStream>>,
    closed: AtomicUsize,
    is_up: AtomicBool,
}

pub(crate) struct Server {
    address: SocketAddr,
    shared: Arc<Shared>,
    accepting: Option<thread::JoinHandle<()>>,
    /// Bound without listening, so that no other test gets the port while the server is down.
    _reserved: TcpSocket,
}

impl Server {
    pub(crate) fn start(answer: impl Fn(&Request) -> Reply + Send + Sync + 'static) -> Self {
        let mut server = Self::stopped(answer);
        server.up();
        server
    }

    pub(crate) fn stopped(answer: impl Fn(&Request) -> Reply + Send + Sync + 'static) -> Self {
        let reserved = bind(([127, 0, 0, 1], 0).into());
        let shared = Shared {
            answer: Box::new(answer),
            requests: Mutex::default(),
            streams: Mutex::default(),
            closed: AtomicUsize::new(0),
            is_up: AtomicBool::new(false),
        };
        let address = reserved.local_addr().unwrap();
        Self { address, shared: Arc::new(shared), accepting: None, _reserved: reserved }
    }

    pub(crate) fn up(&mut self) {
        let (listener, shared) = (listen(self.address), Arc::clone(&self.shared));
        shared.is_up.store(true, SeqCst);
        self.accepting = Some(thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| shared.is_up.load(SeqCst)) {
                let mut streams = shared.streams.lock().unwrap();
                streams.push(stream.try_clone().unwrap());
                let (shared, connection) = (Arc::clone(&shared), streams.len());
                thread::spawn(move || {
                    let _ = serve(&shared, &stream, connection);
                    let _ = stream.shutdown(Shutdown::Both);
                    shared.closed.fetch_add(1, SeqCst);
                });
            }
        }));
    }

    /// Refuses new connections, and closes the open ones.
    pub(crate) fn down(&mut self) {
        let Some(accepting) = self.accepting.take() else { return };
        self.shared.is_up.store(false, SeqCst);
        let _wakes_the_listener = TcpStream::connect(self.address);
        accepting.join().unwrap();
        for stream in self.shared.streams.lock().unwrap().iter() {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/orders", self.address)
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.shared.requests.lock().unwrap().clone()
    }

    pub(crate) fn bodies(&self) -> Vec<String> {
        self.requests().iter().map(|it| it.text().to_owned()).collect()
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.shared.streams.lock().unwrap().len() - self.shared.closed.load(SeqCst)
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, requests: usize) {
        wait_until(|| self.shared.requests.lock().unwrap().len() >= requests);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.down();
    }
}

fn bind(address: SocketAddr) -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    if address.port() != 0 {
        socket.set_reuseport(true).unwrap();
    }
    socket.bind(address).unwrap();
    // Only now for a new port, which could otherwise be one that another test has.
    socket.set_reuseport(true).unwrap();
    socket
}

fn listen(address: SocketAddr) -> TcpListener {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let _entered = runtime.enter();
    let listener = bind(address).listen(1024).unwrap().into_std().unwrap();
    listener.set_nonblocking(false).unwrap();
    listener
}

fn serve(shared: &Shared, mut stream: &TcpStream, connection: usize) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut lines = (&mut reader).lines().map_while(Result::ok).take_while(|it| !it.is_empty());
        let Some(line) = lines.next() else { return Ok(()) };
        let header = |line: String| {
            let (name, value) = line.split_once(':').unwrap();
            (name.to_owned(), value.trim().to_owned())
        };
        let headers = lines.map(header).collect();
        let mut request =
            Request { line, headers, body: Vec::new(), at: Instant::now(), number: 0, connection };
        request.body.resize(request.header("content-length").parse().unwrap(), 0);
        reader.read_exact(&mut request.body)?;
        let mut requests = shared.requests.lock().unwrap();
        request.number = requests.len();
        requests.push(request.clone());
        drop(requests);
        match (shared.answer)(&request) {
            Reply::Raw(bytes) => stream.write_all(bytes.as_bytes())?,
            Reply::Close => return Ok(()),
            Reply::Stalled(code) => {
                write!(stream, "HTTP/1.1 {code} X\r\ncontent-length: 9\r\n\r\n")?;
            }
            Reply::Streamed { bytes, work, succeeds } => {
                write!(stream, "HTTP/1.1 200 X\r\ntransfer-encoding: chunked\r\n\r\n")?;
                write!(stream, "{bytes:x}\r\n{}\r\n", "x".repeat(bytes))?;
                thread::sleep(work);
                if !succeeds {
                    return Ok(());
                }
                write!(stream, "0\r\n\r\n")?;
            }
            Reply::Endless(code) => {
                write!(stream, "HTTP/1.1 {code} X\r\n\r\n")?;
                io::copy(&mut io::repeat(b'x'), &mut stream)?;
            }
        }
    }
}
