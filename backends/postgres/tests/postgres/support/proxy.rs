//! A loopback proxy that counts traffic, delays or loses replies, and can be pointed at another server.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use sqlx::postgres::PgConnectOptions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

pub(crate) struct Proxy {
    pub(crate) url: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    port: u16,
    lose_reply_to: Option<&'static [u8]>,
    round_trip: Duration,
    login: Duration,
    traffic: Traffic,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// The total size of the replies.
    pub(crate) bytes: usize,
    /// The round trips other than pings.
    pub(crate) requests: usize,
    pub(crate) pings: usize,
    /// How many connections were opened.
    pub(crate) connections: usize,
}

/// sqlx pings with a `Sync` message alone.
const PING: &[u8] = b"S\0\0\0\x04";

impl Proxy {
    pub(crate) async fn start(url: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, database) = (listener.local_addr().unwrap(), url.rsplit_once('/').unwrap().1);
        let state = Arc::<Mutex<State>>::default();
        let proxy = Self { url: format!("postgres://postgres@{address}/{database}"), state };
        proxy.point_at(url);
        let state = Arc::clone(&proxy.state);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, Arc::clone(&state)));
            }
        });
        proxy
    }

    /// Applies to new connections.
    pub(crate) fn point_at(&self, url: &str) {
        self.state.lock().unwrap().port = url.parse::<PgConnectOptions>().unwrap().get_port();
    }

    /// The next request with these bytes is executed, and its connection is closed in place of the reply.
    pub(crate) fn lose_reply_to(&self, bytes: &'static [u8]) {
        self.state.lock().unwrap().lose_reply_to = Some(bytes);
    }

    pub(crate) fn set_round_trip(&self, time: Duration) {
        self.state.lock().unwrap().round_trip = time;
    }

    /// Delays each new connection.
    pub(crate) fn set_login(&self, time: Duration) {
        self.state.lock().unwrap().login = time;
    }

    /// Prints and returns the traffic since the last call.
    pub(crate) fn take(&self, what: &str) -> Traffic {
        let traffic = std::mem::take(&mut self.state.lock().unwrap().traffic);
        println!("{what}: {traffic:?}");
        traffic
    }

    pub(crate) fn has_lost_reply(&self) -> bool {
        self.state.lock().unwrap().lose_reply_to.is_none()
    }
}

impl State {
    /// Takes the end of a request, and returns its delay.
    fn count(&mut self, request: &[u8]) -> Duration {
        self.traffic.pings += usize::from(request == PING);
        self.traffic.requests += usize::from(request != PING);
        self.round_trip
    }
}

async fn forward(mut client: TcpStream, state: Arc<Mutex<State>>) -> std::io::Result<()> {
    let login = state.lock().unwrap().login;
    if !login.is_zero() {
        tokio::time::sleep(login).await;
    }
    let port = state.lock().unwrap().port;
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    state.lock().unwrap().traffic.connections += 1;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut request, mut reply, mut loses) = (vec![0; 1 << 16], vec![0; 1 << 16], false);
    loop {
        tokio::select! {
            read = client.read(&mut request) => {
                let request = &request[..read?];
                if request.is_empty() {
                    return Ok(());
                }
                let matches = |bytes: &mut &[u8]| request.windows(bytes.len()).any(|it| it == *bytes);
                loses |= state.lock().unwrap().lose_reply_to.take_if(matches).is_some();
                if request.ends_with(PING) {
                    let round_trip = state.lock().unwrap().count(request);
                    if !round_trip.is_zero() {
                        tokio::time::sleep(round_trip).await;
                    }
                }
                server.write_all(request).await?;
            }
            read = server.read(&mut reply) => {
                let reply = &reply[..read?];
                if reply.is_empty() || loses {
                    return Ok(());
                }
                state.lock().unwrap().traffic.bytes += reply.len();
                client.write_all(reply).await?;
            }
        }
    }
}
