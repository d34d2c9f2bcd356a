//! The URL of the endpoint.

use std::fmt;

use hyper::Uri;

const MALFORMED: &str = "expected a URL such as http://localhost:8080/orders";

/// It is displayed without its path and query, either of which may be a secret.
#[derive(Clone)]
pub(super) struct Url(Uri);

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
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

    pub(super) fn is_https(&self) -> bool {
        self.0.scheme_str() == Some("https")
    }

    pub(super) fn query(&self) -> Option<&str> {
        self.0.query()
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
