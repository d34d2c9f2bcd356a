//! The URL of the endpoint.

use std::ffi::OsStr;
use std::fmt;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use hyper::Uri;
use hyper::header::HeaderValue;
use hyper::http::uri::Authority;

const MALFORMED: &str = "expected a URL such as http://localhost:8080/orders";
const SECRET_BYTES_MIN: usize = 7;

/// It is displayed without its path and query, either of which may be a secret.
#[derive(Clone)]
pub(super) struct Url(Uri);

impl Url {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let uri: Uri = text.parse().map_err(|_| MALFORMED)?;
        let (Some("http" | "https"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(MALFORMED);
        };
        if authority.as_str().contains('@') {
            return Err("the URL must have no user or password; use --http-token-file");
        }
        // The client would use the scheme's port in place of an invalid one.
        let has_port = authority.as_str() != authority.host();
        if authority.host().is_empty() || (has_port && authority.port_u16().unwrap_or(0) == 0) {
            return Err(MALFORMED);
        }
        Ok(Self(uri))
    }

    pub(super) fn uri(&self) -> Uri {
        self.0.clone()
    }

    /// The path and the query, for the first line of a request.
    pub(super) fn target(&self) -> Uri {
        // An empty path reads as "/", but would be written as nothing.
        let target = self.0.path_and_query().filter(|target| target.as_str() != "/");
        target.cloned().map(Uri::from).unwrap_or_default()
    }

    /// It omits the default port of the scheme.
    pub(super) fn host_header(&self) -> HeaderValue {
        let default_port = if self.is_https() { 443 } else { 80 };
        let host = match self.0.port_u16() == Some(default_port) {
            true => self.0.host(),
            false => self.0.authority().map(Authority::as_str),
        };
        HeaderValue::from_str(host.unwrap_or_default()).expect("a URL's host is a valid header")
    }

    pub(super) fn is_https(&self) -> bool {
        self.0.scheme_str() == Some("https")
    }

    /// The parts that a response may repeat, the enclosing ones first. Short values are too common to be secrets.
    pub(super) fn secrets(&self) -> impl Iterator<Item = &str> {
        let (path, query) = (self.0.path(), self.0.query().unwrap_or_default());
        let values = query.split('&').map(|it| it.split_once('=').map_or(it, |(_, value)| value));
        let parts = values.chain(path.split('/')).filter(|it| it.len() >= SECRET_BYTES_MIN);
        [query, path].into_iter().filter(|it| it.len() > 1).chain(parts)
    }
}

/// Unlike a function, it keeps clap from repeating a malformed URL.
#[derive(Clone)]
pub(super) struct UrlParser;

impl TypedValueParser for UrlParser {
    type Value = Url;

    fn parse_ref(
        &self,
        command: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Url, clap::Error> {
        Url::parse(value.to_str().unwrap_or_default()).map_err(|cause| {
            let message = format!("invalid value for '--http <URL>': {cause}\n");
            clap::Error::raw(ErrorKind::ValueValidation, message).with_cmd(command)
        })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let authority = self.0.authority().map_or("", |it| it.as_str());
        write!(f, "{}://{authority}", self.0.scheme_str().unwrap_or_default())
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
