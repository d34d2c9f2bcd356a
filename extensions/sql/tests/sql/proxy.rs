//! A loopback proxy for PostgreSQL that counts round trips, breaks connections at `COMMIT` and silences them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lose {
    Request,
    Response,
}

#[derive(Default)]
pub(crate) struct State {
    /// What happens to the next commits.
    pub(crate) commits: VecDeque<Lose>,
    pub(crate) round_trips: usize,
    /// The next request with this text is the last that its connection forwards. It gets no response.
    pub(crate) silence_after: Option<&'static str>,
    /// Connections that were opened at a lower count are silent.
    silences: usize,
}

impl State {
    /// From now on the open connections forward nothing, not even their end. New ones work.
    pub(crate) const fn silence(&mut self) {
        self.silences += 1;
    }
}

/// Returns the options for connecting through a new proxy.
pub(crate) async fn start(url: &str) -> (PgConnectOptions, Arc<Mutex<State>>) {
    let options: PgConnectOptions = url.parse().unwrap();
    let server = (options.get_host().to_owned(), options.get_port());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let state = Arc::<Mutex<State>>::default();
    let shared = Arc::clone(&state);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(&server).await.unwrap();
            tokio::spawn(forward(client, server, Arc::clone(&shared)));
        }
    });
    (options.host("127.0.0.1").port(port).ssl_mode(PgSslMode::Disable), state)
}

async fn forward(
    mut client: TcpStream,
    mut server: TcpStream,
    state: Arc<Mutex<State>>,
) -> std::io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut request, mut response, mut lose) = (vec![0; 1 << 16], vec![0; 1 << 16], None);
    let silences = state.lock().unwrap().silences;
    let is_silent = || state.lock().unwrap().silences > silences;
    loop {
        tokio::select! {
            read = client.read(&mut request) => {
                if is_silent() {
                    break;
                }
                let request = &request[..read?];
                state.lock().unwrap().round_trips += 1;
                if request.windows(6).any(|word| word == b"COMMIT") {
                    lose = state.lock().unwrap().commits.pop_front();
                }
                if request.is_empty() || lose == Some(Lose::Request) {
                    return Ok(());
                }
                server.write_all(request).await?;
                let text = String::from_utf8_lossy(request);
                if state.lock().unwrap().silence_after.take_if(|it| text.contains(*it)).is_some() {
                    break;
                }
            }
            read = server.read(&mut response) => {
                if is_silent() {
                    break;
                }
                let response = &response[..read?];
                if response.is_empty() || lose == Some(Lose::Response) {
                    return Ok(());
                }
                client.write_all(response).await?;
            }
        }
    }
    std::future::pending().await
}
