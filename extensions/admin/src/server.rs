//! An HTTP server on its own thread.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};

/// Further connections wait in the listen queue, and take no file descriptor from the application.
const CONNECTIONS_MAX: usize = 128;
const HEAD_BYTES_MAX: usize = 32 << 10;
const HEAD_WITHIN: Duration = Duration::from_secs(3);
/// Ends a connection whose client does not read. It exceeds the limit on a handler.
const CONNECTION_WITHIN: Duration = Duration::from_secs(40);
/// An action can end the process, as when it cancels the last turn of a shutdown. Its answer must still be sent.
const FINISH_WITHIN: Duration = Duration::from_millis(500);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A running admin server; see [`Admin::serve`](crate::Admin::serve).
///
/// Dropping it closes the port, gives open connections up to 500 ms to finish, and waits for its thread.
///
/// It serves 128 connections at a time, with one request each. The request's head may have 32 KiB, and must
/// arrive within 3 s.
#[derive(Debug)]
#[must_use = "the server stops when it is dropped"]
pub struct AdminServer {
    address: SocketAddr,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl AdminServer {
    /// The bound address, with the actual port.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL of the page, such as `http://127.0.0.1:9464/`. For a wildcard address, it names loopback.
    #[must_use]
    pub fn url(&self) -> String {
        let ip: IpAddr = match self.address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        format!("http://{}/", SocketAddr::new(ip, self.address.port()))
    }

    pub(crate) fn start(listener: std::net::TcpListener, router: Router) -> io::Result<Self> {
        let address = listener.local_addr()?;
        listener.set_nonblocking(true)?;
        let (stop, stopped) = oneshot::channel();
        let (report, started) = std::sync::mpsc::channel();
        // The runtime is created and dropped on its thread: dropping one inside another runtime panics.
        let run = move || {
            let bound = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .and_then(|runtime| {
                    Ok((runtime.block_on(async { TcpListener::from_std(listener) })?, runtime))
                });
            match bound {
                Ok((listener, runtime)) => {
                    _ = report.send(Ok(()));
                    runtime.block_on(serve_until(listener, router, stopped));
                }
                Err(error) => _ = report.send(Err(error)),
            }
        };
        let thread = thread::Builder::new().name("procession-admin".into()).spawn(run)?;
        started.recv().map_err(io::Error::other)??;
        Ok(Self { address, running: Some((stop, thread)) })
    }
}

impl Drop for AdminServer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            _ = thread.join();
        }
    }
}

async fn serve_until(listener: TcpListener, router: Router, stopped: oneshot::Receiver<()>) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let accepting = tokio::spawn(accept(listener, router, Arc::clone(&connections)));
    _ = stopped.await;
    accepting.abort();
    _ = timeout(FINISH_WITHIN, connections.acquire_many(CONNECTIONS_MAX as u32)).await;
}

async fn accept(listener: TcpListener, router: Router, connections: Arc<Semaphore>) {
    while let Ok(permit) = Arc::clone(&connections).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let connection = serve(stream, router.clone());
                tokio::spawn(async move {
                    connection.await;
                    drop(permit);
                });
            }
            // Typically the process has no free file descriptor.
            Err(error) => {
                tracing::debug!(%error, "cannot accept an admin connection");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn serve(stream: TcpStream, router: Router) {
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_WITHIN)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    if let Ok(Err(error)) = timeout(CONNECTION_WITHIN, connection).await {
        tracing::debug!(%error, "an admin connection failed");
    }
}
