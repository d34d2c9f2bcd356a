//! The addresses of one name, which may list each peer twice: for IPv4 and for IPv6. A peer often listens on only one.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;

/// How long a connection may take once every peer is connected in the other family. A firewall may drop its packets.
const SPARE_WITHIN: Duration = Duration::from_millis(250);

/// Where a peer serves its routes.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    pub(super) prefix: String,
}

pub(super) struct Addresses {
    all: BTreeSet<SocketAddr>,
    /// The size of the larger family.
    peers: usize,
    /// The number of connections in each family.
    connected: Arc<watch::Sender<[usize; 2]>>,
}

impl Addresses {
    pub(super) fn new(found: impl IntoIterator<Item = SocketAddr>) -> Self {
        let all = BTreeSet::from_iter(found);
        let ipv4 = all.iter().filter(|it| it.is_ipv4()).count();
        Self {
            peers: ipv4.max(all.len() - ipv4),
            all,
            connected: Arc::new(watch::Sender::new([0; 2])),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = SocketAddr> {
        self.all.iter().copied()
    }

    pub(super) fn connect(
        &self,
        address: SocketAddr,
    ) -> impl Future<Output = io::Result<TcpStream>> + Send + use<> {
        let (connected, peers, own) = (Arc::clone(&self.connected), self.peers, family(address));
        async move {
            let mut counts = connected.subscribe();
            let is_spare = async {
                _ = counts.wait_for(|counts| counts[1 - own] == peers).await;
                sleep(SPARE_WITHIN).await;
            };
            let stream = tokio::select! {
                biased;
                stream = TcpStream::connect(address) => stream?,
                () = is_spare => return Err(io::ErrorKind::TimedOut.into()),
            };
            connected.send_modify(|counts| counts[own] += 1);
            Ok(stream)
        }
    }

    /// Keeps the answers that name their `instance`. If a peer is missing among them, it also keeps the failures in the
    /// family that has more such answers, or in both if that cannot tell.
    pub(super) fn one_per_peer<T>(
        &self,
        answers: Vec<(SocketAddr, T)>,
        instance: fn(&T) -> Option<&str>,
    ) -> Vec<T> {
        let (mut instances, mut answered, mut failed) = (BTreeSet::new(), [0; 2], [0; 2]);
        for (address, answer) in &answers {
            let counts = if instance(answer).is_some() { &mut answered } else { &mut failed };
            counts[family(*address)] += 1;
            instances.extend(instance(answer));
        }
        let is_complete = instances.len() >= self.peers;
        let is_reported = |own: usize| {
            !is_complete && (answered[own] >= answered[1 - own] || failed[1 - own] == 0)
        };
        let is_kept = |(address, answer): &(SocketAddr, T)| {
            instance(answer).is_some() || is_reported(family(*address))
        };
        answers.into_iter().filter(is_kept).map(|(_, answer)| answer).collect()
    }
}

/// 0 for IPv4, and 1 for IPv6.
fn family(address: SocketAddr) -> usize {
    address.is_ipv6().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the answer at one address, and a digit is a failure.
    fn kept(ipv4: &str, ipv6: &str) -> String {
        let mut answers = Vec::new();
        for (host, results) in [("127.0.0.1", ipv4), ("[::1]", ipv6)] {
            let address = |port: u16| format!("{host}:{port}").parse::<SocketAddr>().unwrap();
            answers.extend((1..).map(address).zip(results.chars().map(String::from)));
        }
        let addresses = Addresses::new(answers.iter().map(|(address, _)| *address));
        addresses.one_per_peer(answers, |it| it.parse::<u8>().is_err().then_some(it)).concat()
    }

    #[test]
    fn a_failure_is_not_reported_if_every_peer_answers_in_some_family() {
        assert_eq!(kept("1", "a"), "a");
        assert_eq!(kept("ab", "12"), "ab");
        assert_eq!(kept("a1", "2b"), "ab");
        assert_eq!(kept("ab", "a2"), "aba");
    }

    #[test]
    fn a_peer_that_answers_nowhere_is_reported() {
        assert_eq!(kept("a1", ""), "a1");
        assert_eq!(kept("12", "a3"), "a3");
        assert_eq!(kept("a", "12"), "a12");
        assert_eq!(kept("1", "2"), "12");
    }
}
