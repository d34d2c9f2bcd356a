//! A network between a member and the server, which counts statements, and can delay answers or hold all traffic back.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

pub(super) struct Link {
    pub(super) url: String,
    is_cut: watch::Sender<bool>,
    delay: watch::Sender<Duration>,
    statements: Arc<AtomicU32>,
}

impl Link {
    pub(super) async fn to(url: &str) -> Self {
        let server = url.split_once('@').unwrap().1.split_once('/').unwrap().0.to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = url.replace(&server, &listener.local_addr().unwrap().to_string());
        let ((is_cut, cut), statements) = (watch::channel(false), Arc::<AtomicU32>::default());
        let count = Arc::clone(&statements);
        let (delay, delays) = watch::channel(Duration::ZERO);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let Ok(mut server) = TcpStream::connect(&server).await else { continue };
                [&client, &server].into_iter().for_each(|it| it.set_nodelay(true).unwrap());
                let (cut, count, delays) = (cut.clone(), Arc::clone(&count), delays.clone());
                tokio::spawn(async move {
                    // A password would take two more round trips.
                    let login = 2 * *delays.borrow();
                    sleep(login).await;
                    let (client, server) = (client.split(), server.split());
                    let up = requests(client.0, server.1, cut.clone(), &count);
                    tokio::try_join!(up, answers(server.0, client.1, cut, delays))
                });
            }
        });
        Self { url: format!("{url}?sslmode=disable"), is_cut, delay, statements }
    }

    /// What is sent while the link is cut arrives when it is restored.
    pub(super) fn set_cut(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }

    /// Each answer of the server arrives this much later.
    pub(super) fn set_delay(&self, delay: Duration) {
        self.delay.send_replace(delay);
    }

    pub(super) fn statements(&self) -> u32 {
        self.statements.load(Ordering::SeqCst)
    }
}

async fn requests(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut cut: watch::Receiver<bool>,
    statements: &AtomicU32,
) -> io::Result<()> {
    // The first message has no tag.
    let mut message = Vec::new();
    loop {
        let length = from.read_u32().await?;
        message.extend(length.to_be_bytes());
        let body = message.len();
        message.resize(body + length as usize - 4, 0);
        from.read_exact(&mut message[body..]).await?;
        _ = cut.wait_for(|is_cut| !is_cut).await;
        to.write_all(&message).await?;
        message = vec![from.read_u8().await?];
        // Execute, or a simple query.
        if matches!(message[0], b'E' | b'Q') {
            statements.fetch_add(1, Ordering::SeqCst);
        }
    }
}

async fn answers(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut cut: watch::Receiver<bool>,
    delay: watch::Receiver<Duration>,
) -> io::Result<()> {
    let (sent, mut in_flight) = mpsc::unbounded_channel();
    let receive = async move {
        let mut buffer = vec![0; 8192];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            _ = sent.send((Instant::now() + *delay.borrow(), buffer[..length].to_vec()));
        }
        Ok(())
    };
    let deliver = async {
        loop {
            let next = in_flight.recv().await;
            if let Some((due, _)) = next.as_ref().filter(|(due, _)| *due > Instant::now()) {
                sleep_until(*due).await;
            }
            _ = cut.wait_for(|is_cut| !is_cut).await;
            let Some((_, bytes)) = next else {
                return io::Result::<()>::Err(io::ErrorKind::UnexpectedEof.into());
            };
            to.write_all(&bytes).await?;
        }
    };
    tokio::try_join!(receive, deliver).map(drop)
}
