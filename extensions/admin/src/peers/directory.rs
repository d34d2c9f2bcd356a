//! Resolves the configured peers, and asks them all at once.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use procession_core::Error;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::client::{self, Location};
use super::replica::{Replica, State};

/// Marks a request from a peer, which is never forwarded again. Its value is a [`Forwarded`] as JSON.
pub(super) const FORWARDED_HEADER: &str = "procession-forwarded";
/// Exceeds the 2 s that a status waits for its log.
pub(super) const PROMPT: Duration = Duration::from_secs(3);
const RESOLVE_WITHIN: Duration = Duration::from_secs(2);

/// What a request that goes to all replicas tells each of them.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Forwarded {
    /// The instance that sent it.
    pub(super) by: String,
    /// Orders the pauses and resumes of a key or tenant.
    pub(crate) version: Option<u64>,
    /// Only the owners of these partitions need to search the log for a key.
    pub(crate) partitions: Option<Vec<u32>>,
}

/// A request for all peers.
pub(super) struct Question<'a> {
    pub(super) method: &'a str,
    /// The path and the query.
    pub(super) target: String,
    pub(super) forwarded: Forwarded,
    pub(super) with_token: bool,
    pub(super) within: Duration,
}

/// The peers of this process. It has no `Debug`, because it holds the token.
pub(super) struct Directory {
    locations: Vec<Location>,
    token: Option<String>,
    /// Tells this process from its peers, whichever address reaches it.
    instance: String,
}

impl Directory {
    pub(super) fn new(peers: &[String], token: Option<&str>) -> Result<Self, Error> {
        Ok(Self {
            locations: peers.iter().map(|it| Location::parse(it)).collect::<Result<_, _>>()?,
            token: token.map(str::to_owned),
            // `RandomState` has a secret key from the operating system.
            instance: format!("{:016x}", RandomState::new().hash_one(0)),
        })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.locations.is_empty()
    }

    pub(super) fn instance(&self) -> &str {
        &self.instance
    }

    /// Returns an entry for each address and each name that has none, except for this process.
    pub(super) async fn ask(&self, question: Question<'_>) -> Vec<Replica> {
        let (addresses, mut replicas) = self.resolve().await;
        let header = json!(Forwarded { by: self.instance.clone(), ..question.forwarded });
        let token = self.token.as_deref().filter(|_| question.with_token);
        let mut asking = JoinSet::new();
        for (address, prefix) in addresses {
            // The Host guard of a peer accepts any IP address, so its name needs no `allow_host`.
            let (host, target) = (address.to_string(), format!("{prefix}{}", question.target));
            let request = client::request(question.method, &host, &target, token)
                .header(FORWARDED_HEADER, header.to_string())
                .body(Body::empty());
            match request {
                Ok(request) => _ = asking.spawn(ask_one(address, request, question.within)),
                Err(error) => replicas.push(Replica::silent(host, State::Failed, error)),
            }
        }
        replicas.extend(asking.join_all().await.into_iter().flatten());
        replicas.sort_by(|a, b| a.address.cmp(&b.address));
        // A peer can have several addresses.
        let mut seen = BTreeSet::new();
        replicas.retain(|it| it.instance.clone().is_none_or(|instance| seen.insert(instance)));
        replicas
    }

    async fn resolve(&self) -> (BTreeSet<(SocketAddr, String)>, Vec<Replica>) {
        let lookups: JoinSet<_> = self.locations.iter().cloned().map(look_up).collect();
        let (mut addresses, mut unresolved) = (BTreeSet::new(), Vec::new());
        for (Location { authority, prefix }, found) in lookups.join_all().await {
            match found {
                Ok(found) => addresses.extend(found.into_iter().map(|it| (it, prefix.clone()))),
                Err(error) => unresolved.push(Replica::silent(authority, State::Unresolved, error)),
            }
        }
        (addresses, unresolved)
    }
}

/// Prefers IPv4, because a name with both kinds of address lists each peer twice, and many listen on only one.
async fn look_up(location: Location) -> (Location, Result<Vec<SocketAddr>, String>) {
    let found = match timeout(RESOLVE_WITHIN, lookup_host(location.authority.clone())).await {
        Ok(Ok(found)) => {
            let (v4, v6): (Vec<_>, Vec<_>) = found.partition(SocketAddr::is_ipv4);
            Ok(if v4.is_empty() { v6 } else { v4 })
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("its name was not resolved within {RESOLVE_WITHIN:?}")),
    };
    (location, found)
}

/// Returns `None` if the address is this process.
async fn ask_one(address: SocketAddr, request: Request<Body>, within: Duration) -> Option<Replica> {
    let silent = |state, error: String| Some(Replica::silent(address.to_string(), state, error));
    let has_token = request.headers().contains_key("authorization");
    let asking = async {
        let stream = match timeout(PROMPT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Err((State::Unreachable, error.to_string())),
            Err(_) => return Err((State::Slow, format!("no connection within {PROMPT:?}"))),
        };
        client::exchange(stream, request).await.map_err(|error| (State::Failed, error.to_string()))
    };
    let (status, body) = match timeout(within, asking).await {
        Ok(Ok(answer)) => answer,
        Ok(Err((state, error))) => return silent(state, error),
        Err(_) => return silent(State::Slow, format!("no answer within {within:?}")),
    };
    if let Ok(answer) = serde_json::from_slice(&body) {
        return Some(Replica::answered(Some(address.to_string()), status, answer));
    }
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let (state, error) = match (status, body["error"].as_str()) {
        (StatusCode::LOOP_DETECTED, Some(_)) => return None,
        (StatusCode::UNAUTHORIZED, _) if has_token => (State::Unauthorized, "it has another token"),
        (StatusCode::UNAUTHORIZED, _) => (State::Unauthorized, "it needs the token"),
        (StatusCode::FORBIDDEN, Some(error)) => (State::Unauthorized, error),
        (StatusCode::BAD_REQUEST, Some(error)) if error.contains("unknown field `local`") => {
            (State::OlderVersion, "it runs an older version, which does not answer peers")
        }
        (_, Some(error)) => (State::Failed, error),
        (StatusCode::NOT_FOUND, None) => {
            (State::Failed, "it runs an older version, or its admin routes have another prefix")
        }
        (_, None) => {
            return silent(State::Failed, format!("it answered {status}, and not as a peer does"));
        }
    };
    silent(state, error.to_owned())
}
