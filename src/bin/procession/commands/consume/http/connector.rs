//! Opens connections to the endpoint. Proxy variables are ignored.

use std::error::Error as StdError;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use procession::BoxError;
use tower_service::Service;

use super::url::Url;
use crate::error::CliError;

/// A request may take minutes, so TCP's keepalive is what notices a host that is gone.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;
/// Keepalive does not apply while sent data is unacknowledged, and Linux then waits for 15 minutes.
#[cfg(target_os = "linux")]
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(45);

#[cfg(feature = "http-tls")]
type Transport = hyper_rustls::HttpsConnector<HttpConnector>;
#[cfg(not(feature = "http-tls"))]
type Transport = HttpConnector;
type Connection = <Transport as Service<Uri>>::Response;

/// Limits the time of the name lookup, the connection and the TLS handshake together.
#[derive(Clone)]
pub(super) struct Connector {
    transport: Transport,
    limit: Duration,
}

impl Connector {
    pub(super) fn new(url: &Url, limit: Duration) -> Result<Self, CliError> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(!url.is_https());
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE_AFTER));
        tcp.set_keepalive_interval(Some(KEEPALIVE_EVERY));
        tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
        #[cfg(target_os = "linux")]
        tcp.set_tcp_user_timeout(Some(ACKNOWLEDGED_WITHIN));
        // It is divided among the addresses of a name, so that a silent one does not hide the others.
        tcp.set_connect_timeout(Some(limit));
        let transport = transport(url, tcp).map_err(|e| format!("cannot use {url}: {e}"))?;
        Ok(Self { transport, limit })
    }

    pub(super) fn connect(&self, uri: Uri) -> BoxFuture<'static, Result<Connection, BoxError>> {
        let Self { mut transport, limit } = self.clone();
        async move {
            std::future::poll_fn(|cx| transport.poll_ready(cx)).await?;
            let connected = tokio::time::timeout(limit, transport.call(uri)).await;
            connected.map_err(|_| format!("no connection within {limit:?}"))?.map_err(explain)
        }
        .boxed()
    }
}

#[cfg(feature = "http-tls")]
fn transport(url: &Url, tcp: HttpConnector) -> Result<Transport, BoxError> {
    use hyper_rustls::ConfigBuilderExt;
    use rustls::{ClientConfig, RootCertStore};

    #[allow(
        deprecated,
        reason = "it lacks post-quantum key exchange, but `postgres-tls` builds it anyway"
    )]
    let provider = rustls::crypto::ring::default_provider().into();
    let tls =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let tls = match url.is_https() {
        true => tls.with_native_roots().map_err(|e| {
            format!("{e}; install the system's root certificates, or set SSL_CERT_FILE")
        })?,
        // Plain HTTP must work in an image that has no certificates.
        false => tls.with_root_certificates(RootCertStore::empty()),
    };
    Ok((tcp, tls.with_no_client_auth()).into())
}

#[cfg(not(feature = "http-tls"))]
fn transport(url: &Url, tcp: HttpConnector) -> Result<Transport, BoxError> {
    match url.is_https() {
        true => {
            Err("this build of the CLI has no TLS; install it with `--features http-tls`".into())
        }
        false => Ok(tcp),
    }
}

/// Explains the errors for a server certificate that is marked as a CA, or has an unknown issuer. rustls has no
/// readable messages for them.
fn explain(error: impl Into<BoxError>) -> BoxError {
    const MARKED_AS_CA: &str = "invalid peer certificate: the server's certificate is marked as a CA, which is the \
        default of `openssl req -x509`; create it again with `-addext basicConstraints=critical,CA:FALSE`";
    const UNKNOWN_CA: &str = "invalid peer certificate: its issuer is unknown; set SSL_CERT_FILE to a PEM file \
        with the CA's certificate";
    let error = error.into();
    let cause = root_cause(&*error).to_string();
    if cause.contains("CaUsedAsEndEntity") {
        MARKED_AS_CA.into()
    } else if cause.contains("UnknownIssuer") {
        UNKNOWN_CA.into()
    } else {
        error
    }
}

/// The outer errors only name the layers of the client.
pub(super) fn root_cause<'a>(
    mut error: &'a (dyn StdError + 'static),
) -> &'a (dyn StdError + 'static) {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}
