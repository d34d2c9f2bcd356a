//! Decides from its headers what a request may do.

use std::net::IpAddr;

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode};
use procession_core::{Error, ErrorKind};
use subtle::ConstantTimeEq;

use crate::refusal::Refusal;

/// The access rules. It has no `Debug`, because it holds the token.
pub(crate) struct Access {
    token: Option<String>,
    hosts: Vec<String>,
    /// Never with a token, which guards every read.
    open_reads: bool,
}

/// What one request may do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    token: Token,
    open_reads: bool,
    cross_origin: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    NotConfigured,
    Missing,
    Wrong,
    Valid,
}

impl Access {
    pub(crate) fn new(
        token: Option<&str>,
        hosts: &[String],
        open_reads: bool,
    ) -> Result<Self, Error> {
        let token = token.map(str::trim);
        if token.is_some_and(|it| it.is_empty() || !it.bytes().all(|b| b.is_ascii_graphic())) {
            return Err(Error::new(ErrorKind::Config, "set the admin token").with_hint(
                "it is empty, or not visible ASCII; generate one with `openssl rand -hex 32`",
            ));
        }
        let is_name = |it: &str| !it.contains('*') && host_of(it).is_some_and(|host| host == it);
        if let Some(host) = hosts.iter().find(|it| !is_name(it)) {
            return Err(Error::new(ErrorKind::Config, format!("allow the admin host {host:?}"))
                .with_hint("pass a host name without a scheme, port or wildcard"));
        }
        let open_reads = open_reads && token.is_none();
        Ok(Self { token: token.map(str::to_owned), hosts: hosts.to_vec(), open_reads })
    }

    /// Refuses an unexpected host.
    pub(crate) fn check(&self, request: &Parts) -> Result<Grant, Refusal> {
        // HTTP/2 has the host in the URI. Only HTTP/1.0 probes send none: a browser always does.
        let host = match request.headers.get(HOST) {
            Some(host) => Some(host.to_str().unwrap_or_default()),
            None => request.uri.authority().map(Authority::as_str),
        };
        if host.is_some_and(|host| !self.allows(host)) {
            let message = "unexpected Host header; use an IP address or localhost, or add the name \
                           with `Admin::allow_host` or `--admin-host`";
            return Err(Refusal::new(StatusCode::FORBIDDEN, message));
        }
        Ok(Grant {
            token: self.verify(request.headers.get(AUTHORIZATION)),
            open_reads: self.open_reads,
            cross_origin: is_cross_origin(request, host),
        })
    }

    /// DNS rebinding needs a name, so any IP address is safe. Kubernetes probes send the pod's.
    fn allows(&self, authority: &str) -> bool {
        host_of(authority).is_some_and(|host| {
            host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || host.eq_ignore_ascii_case("localhost")
                || self.hosts.iter().any(|allowed| allowed.eq_ignore_ascii_case(&host))
        })
    }

    fn verify(&self, authorization: Option<&HeaderValue>) -> Token {
        let Some(token) = &self.token else { return Token::NotConfigured };
        // Other schemes belong to a proxy or to the application.
        match authorization.and_then(|value| value.as_bytes().split_at_checked("Bearer ".len())) {
            Some((scheme, given)) if scheme.eq_ignore_ascii_case(b"Bearer ") => {
                let is_equal = given.trim_ascii().ct_eq(token.as_bytes());
                if is_equal.into() { Token::Valid } else { Token::Wrong }
            }
            _ => Token::Missing,
        }
    }
}

fn host_of(authority: &str) -> Option<String> {
    let authority = authority.parse::<Authority>().ok().filter(|it| !it.as_str().contains('@'))?;
    Some(authority.host().to_owned())
}

/// Prefers `Sec-Fetch-Site`, which stays correct behind a proxy that rewrites `Host`. Browsers send it only
/// over HTTPS and to loopback. A request with neither header does not come from a browser.
fn is_cross_origin(request: &Parts, host: Option<&str>) -> bool {
    match (request.headers.get("sec-fetch-site"), request.headers.get(ORIGIN)) {
        (Some(site), _) => site != "same-origin" && site != "none",
        (None, Some(origin)) => {
            let origin = origin.to_str().ok().and_then(|it| it.split_once("://"));
            !origin.zip(host).is_some_and(|((_, origin), host)| origin.eq_ignore_ascii_case(host))
        }
        (None, None) => false,
    }
}

impl Grant {
    /// Allows everything that changes nothing and shows no payload.
    pub(crate) fn read(self) -> Result<(), Refusal> {
        if self.open_reads { Ok(()) } else { self.token() }
    }

    /// Allows payloads.
    pub(crate) fn token(self) -> Result<(), Refusal> {
        let (status, message) = match self.token {
            Token::Valid => return Ok(()),
            Token::Wrong => (StatusCode::UNAUTHORIZED, "the token is wrong"),
            Token::Missing => (
                StatusCode::UNAUTHORIZED,
                "this request needs the token; send it as `Authorization: Bearer TOKEN`",
            ),
            Token::NotConfigured if self.open_reads => (
                StatusCode::FORBIDDEN,
                "actions and payloads are disabled, because the server has no token; set one with \
                 `Admin::token`, or start `procession consume` with PROCESSION_ADMIN_TOKEN",
            ),
            Token::NotConfigured => (
                StatusCode::FORBIDDEN,
                "only the health routes are enabled; call `Admin::token` or `Admin::open_reads`",
            ),
        };
        Err(Refusal::new(status, message))
    }

    /// Allows actions.
    pub(crate) fn act(self) -> Result<(), Refusal> {
        if self.cross_origin {
            let message = "actions from another origin are refused; use the admin page itself";
            return Err(Refusal::new(StatusCode::FORBIDDEN, message));
        }
        self.token()
    }

    /// The value of `actions` in the status.
    pub(crate) const fn actions(self) -> &'static str {
        if matches!(self.token, Token::Valid) { "allowed" } else { "disabled" }
    }
}

/// A random UUID as 32 hexadecimal digits.
pub(crate) fn random_id() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}
