//! One request, which can run in this process and on its peers.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::middleware::Next;
use procession_core::{GroupKey, Handle};

use super::directory::{Directory, Forwarded, PROMPT, Question, local_target};
use super::identity::{self, Identity};
use super::replica::{Answer, Message, Replica};
use crate::consumers::Consumers;
use crate::messages::{MemberTenant, Status};

pub(super) struct Call<'a> {
    pub(super) directory: &'a Directory,
    pub(super) consumers: &'a Consumers,
    pub(super) handle: &'a Handle,
    /// The name of that consumer, which is the same on the peers.
    pub(super) consumer: &'a str,
    /// Whether the request may leave this process.
    pub(super) has_peers: bool,
    /// As it was sent, without `local`.
    pub(super) query: String,
    pub(super) parts: Parts,
    pub(super) next: Next,
}

impl Call<'_> {
    pub(super) async fn run_here<T: Message>(&self, forwarded: Option<Forwarded>) -> Replica<T> {
        let (status, answer) = self.answer(forwarded).await;
        Replica::answered(None, status, answer)
    }

    pub(super) async fn answer(&self, forwarded: Option<Forwarded>) -> (StatusCode, Answer) {
        let mut request = with_query(self.parts.clone(), &self.query);
        if let Some(forwarded) = forwarded {
            request.extensions_mut().insert(forwarded);
        }
        let (head, body) = self.next.clone().run(request).await.into_parts();
        let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
        let answer = Answer {
            instance: self.directory.instance().to_owned(),
            member: Some(self.handle.member().to_owned()),
            partitions: self.handle.partitions().iter().map(|it| it.number()).collect(),
            logs: self.consumers.logs(self.consumer),
            body: serde_json::from_slice(&body).unwrap_or_default(),
        };
        (head.status, answer)
    }

    /// The status of each peer. Only those that consume the same log are `ok`.
    pub(super) async fn find_peers(&self) -> Vec<Replica<Status>> {
        if !self.has_peers {
            return Vec::new();
        }
        let question = identity::question(self.consumer);
        let (own, mut peers) = tokio::join!(
            Identity::of(self.consumers, self.consumer),
            self.directory.ask(&question)
        );
        peers.iter_mut().for_each(|peer| own.check(peer));
        peers
    }

    pub(super) async fn ask_peers<T: Message>(
        &self,
        forwarded: Forwarded,
        within: Duration,
    ) -> Vec<Replica<T>> {
        self.ask(self.find_peers().await, forwarded, within).await
    }

    /// What each peer knows about a tenant, whatever the route of this request.
    pub(super) async fn ask_about_tenant(&self, name: &GroupKey) -> Vec<Replica<MemberTenant>> {
        let target = local_target("/api/tenant", self.consumer);
        let target = format!("{target}&tenant_hex={}", const_hex::encode(name.as_bytes()));
        let forwarded = Forwarded::default();
        let question = Question { method: "GET", target, forwarded, within: PROMPT };
        self.directory.ask_again(self.find_peers().await, &question).await
    }

    /// Runs the request on those of `peers` that are `ok`.
    pub(super) async fn ask<T: Message>(
        &self,
        peers: Vec<Replica<Status>>,
        forwarded: Forwarded,
        within: Duration,
    ) -> Vec<Replica<T>> {
        let path = local_target(self.parts.uri.path(), self.consumer);
        let target = format!("{path}&{}", without(&self.query, "consumer"));
        let method = self.parts.method.as_str();
        let question = Question { method, target, forwarded, within };
        self.directory.ask_again(peers, &question).await
    }
}

/// Removes a parameter, and leaves the encoding of the others as it is.
pub(super) fn without(query: &str, name: &str) -> String {
    Vec::from_iter(query.split('&').filter(|pair| pair.split('=').next() != Some(name))).join("&")
}

pub(super) fn with_query(mut parts: Parts, query: &str) -> Request {
    // If this failed, the handler would refuse the unknown parameter `local`.
    if let Ok(uri) = format!("{}?{query}", parts.uri.path()).parse() {
        parts.uri = uri;
    }
    Request::from_parts(parts, Body::empty())
}
