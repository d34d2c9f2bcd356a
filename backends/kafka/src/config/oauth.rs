//! Tokens for SASL/OAUTHBEARER, cached for all clients of a log.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use procession_core::BoxError;

use crate::support::lock;

/// A bearer token for [`KafkaOptions::oauth_token`](crate::KafkaOptions::oauth_token). Its `Debug`
/// output omits the token.
#[derive(Clone)]
#[non_exhaustive]
pub struct OAuthToken {
    pub(crate) value: String,
    pub(crate) expires_at: SystemTime,
    pub(crate) extensions: Vec<[String; 2]>,
}

impl OAuthToken {
    /// Creates a token from its value as the broker expects it, such as a JWT, and its expiry time.
    #[must_use]
    pub fn new(value: impl Into<String>, expires_at: SystemTime) -> Self {
        Self { value: value.into(), expires_at, extensions: Vec::new() }
    }

    /// Adds a SASL extension (KIP-342), such as `logicalCluster`.
    #[must_use]
    pub fn extension(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.extensions.push([name.into(), value.into()]);
        self
    }
}

impl fmt::Debug for OAuthToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OAuthToken").field("expires_at", &self.expires_at).finish_non_exhaustive()
    }
}

type Provider = Box<dyn Fn() -> Result<OAuthToken, BoxError> + Send + Sync>;

/// Calls the provider once per refresh, however many clients there are.
pub(crate) struct Tokens {
    provider: Provider,
    /// The token and when to replace it. Locked while the provider runs.
    cached: Mutex<Option<(OAuthToken, SystemTime)>>,
    rejected: AtomicBool,
}

impl Tokens {
    pub(crate) fn new(provider: Provider) -> Self {
        Self { provider, cached: Mutex::default(), rejected: AtomicBool::new(false) }
    }

    /// An unexpired token. May block.
    pub(crate) fn get(&self) -> Result<OAuthToken, BoxError> {
        self.get_at(SystemTime::now())
    }

    /// Authentication failed: the next client gets a new token.
    pub(crate) fn invalidate(&self) {
        self.rejected.store(true, Ordering::SeqCst);
    }

    fn get_at(&self, now: SystemTime) -> Result<OAuthToken, BoxError> {
        let mut cached = lock(&self.cached);
        let rejected = self.rejected.swap(false, Ordering::SeqCst);
        cached.take_if(|(token, _)| rejected || token.expires_at <= now);
        if let Some((token, replace_at)) = &*cached
            && now < *replace_at
        {
            return Ok(token.clone());
        }
        match (self.fetch(now), &*cached) {
            (Ok(fresh), _) => Ok(cached.insert(fresh).0.clone()),
            // Failing makes librdkafka retry after 10 s, but would leave a new client without any token.
            (Err(cause), Some((token, _))) => {
                tracing::warn!(target: "procession::kafka", "cannot refresh the OAuth token, using the current one: {cause}");
                Ok(token.clone())
            }
            (Err(cause), None) => Err(cause),
        }
    }

    fn fetch(&self, now: SystemTime) -> Result<(OAuthToken, SystemTime), BoxError> {
        // A panic must not unwind into librdkafka.
        let token = catch_unwind(AssertUnwindSafe(&self.provider)).map_err(|_| "it panicked")??;
        let lifetime =
            token.expires_at.duration_since(now).map_err(|_| "it returned an expired token")?;
        // Clients ask again after 80 % of the lifetime, and must get a new token then.
        Ok((token, now + lifetime / 2))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_token_is_shared_and_outlasts_a_provider_outage_until_it_expires() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let answers = Mutex::new([("a", 100), ("b", 200), ("c", 200)].into_iter());
        let tokens = Tokens::new(Box::new(move || {
            let (value, expiry) = answers.lock().unwrap().next().ok_or("unreachable")?;
            Ok(OAuthToken::new(value, at(expiry)))
        }));
        let get = |seconds| {
            tokens.get_at(at(seconds)).map_or_else(|e| e.to_string(), |token| token.value)
        };
        assert_eq!([0, 49, 80, 81].map(get), ["a", "a", "b", "b"]);
        tokens.invalidate();
        assert_eq!([82, 199, 200].map(get), ["c", "c", "unreachable"]);
    }
}
