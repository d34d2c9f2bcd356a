//! An HTTP client with one request per connection. It follows no redirect and uses no proxy, so a token goes only to
//! the address that the caller names.

use std::pin::pin;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::header::{AUTHORIZATION, HOST};
use axum::http::request::Builder;
use axum::http::uri::{Authority, PathAndQuery};
use axum::http::{Request, StatusCode};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use procession_core::{BoxError, Error, ErrorKind};
use tokio::net::TcpStream;

const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Where admin routes are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Location {
    /// `HOST:PORT`.
    pub(super) authority: String,
    /// Empty, or a path without a trailing slash.
    pub(super) prefix: String,
}

impl Location {
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        // The text is not quoted if it could contain a password.
        let shown = text.rsplit('@').next().unwrap_or_default();
        Self::parse_url(text.trim()).ok_or_else(|| {
            Error::new(ErrorKind::Config, format!("use the admin address {shown:?}")).with_hint(
                "use HOST:PORT or http://HOST:PORT/PREFIX, without a user name or a query; there is no TLS",
            )
        })
    }

    fn parse_url(text: &str) -> Option<Self> {
        let url = text.strip_prefix("http://");
        let rest = url.unwrap_or(text);
        let (authority, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let parsed: Authority = authority.parse().ok()?;
        let is_path = prefix.is_empty() || prefix.parse::<PathAndQuery>().is_ok();
        if parsed.host().is_empty() || !is_path || text.contains(['@', '?', '#']) {
            return None;
        }
        let port = match parsed.port_u16() {
            Some(port) => port,
            None if url.is_some() && parsed.host() == authority => 80,
            None => return None,
        };
        let authority = format!("{}:{port}", parsed.host());
        Some(Self { authority, prefix: prefix.trim_end_matches('/').to_owned() })
    }
}

pub(super) fn request(method: &str, host: &str, target: &str, token: Option<&str>) -> Builder {
    let request = Request::builder().method(method).uri(target).header(HOST, host);
    match token {
        Some(token) => request.header(AUTHORIZATION, format!("Bearer {}", token.trim())),
        None => request,
    }
}

pub(super) async fn exchange(
    stream: TcpStream,
    request: Request<Body>,
) -> Result<(StatusCode, Bytes), BoxError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut answer = pin!(async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok((head.status, to_bytes(Body::new(body), ANSWER_BYTES_MAX).await?))
    });
    tokio::select! {
        answer = &mut answer => answer,
        // If the connection has failed, the answer has its error.
        _ = connection => answer.await,
    }
}

/// Sends one request to the admin routes at `base_url`, and blocks until it has the status and the body. It exists
/// for the CLI, and is not stable.
///
/// # Errors
/// [`Config`](ErrorKind::Config) if the URL or the token is invalid, and [`Unavailable`](ErrorKind::Unavailable) if
/// there is no answer.
pub fn call(
    base_url: &str,
    method: &str,
    route_and_query: &str,
    token: Option<&str>,
    timeout: Duration,
) -> Result<(u16, Vec<u8>), Error> {
    let Location { authority, prefix } = Location::parse(base_url)?;
    let error = |kind, cause: String| {
        Error::new(kind, format!("ask the admin server at {authority}")).with_hint(cause)
    };
    let target = format!("{prefix}/{}", route_and_query.trim_start_matches('/'));
    let request = request(method, &authority, &target, token).body(Body::empty());
    let request = request.map_err(|cause| {
        error(ErrorKind::Config, format!("the token or the route is invalid: {cause}"))
    })?;
    let answer = async {
        let sending = async { exchange(TcpStream::connect(&authority).await?, request).await };
        let late = |_| format!("no answer within {timeout:.0?}");
        tokio::time::timeout(timeout, sending).await.map_err(late)?
    };
    let (status, body) = block_on(answer)
        .unwrap_or_else(|cause| Err(cause.into()))
        .map_err(|cause| error(ErrorKind::Unavailable, cause.to_string()))?;
    Ok((status.as_u16(), body.into()))
}

/// Runs a future on a runtime of its own. It does not wait for name lookups, which cannot be cancelled.
fn block_on<T>(future: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let output = runtime.block_on(future);
    runtime.shutdown_background();
    Ok(output)
}
