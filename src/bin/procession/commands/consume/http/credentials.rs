//! The bearer token, and Standard Webhooks signatures.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderValue};
use procession::Turn;
use sha2::Sha256;

use crate::commands::token::read_secret;
use crate::error::CliError;

pub(crate) const TOKEN_VARIABLE: &str = "PROCESSION_HTTP_TOKEN";
pub(crate) const SECRET_VARIABLE: &str = "PROCESSION_HTTP_SECRET";
const BEARER: &str = "Bearer ";
/// The least that Standard Webhooks allows.
const KEY_BYTES_MIN: usize = 24;

pub(super) struct Credentials {
    authorization: Option<HeaderValue>,
    /// Several while a secret is being replaced.
    keys: Vec<Hmac<Sha256>>,
}

impl Credentials {
    /// No error repeats a secret.
    pub(super) fn read(
        token_file: Option<&Path>,
        secret_file: Option<&Path>,
    ) -> Result<Self, CliError> {
        let token = read_secret("the bearer token", token_file, TOKEN_VARIABLE)?;
        let secrets = read_secret("the signing secret", secret_file, SECRET_VARIABLE)?;
        Ok(Self {
            authorization: token.as_deref().map(authorization).transpose()?,
            keys: secrets.as_deref().map(keys).transpose()?.unwrap_or_default(),
        })
    }

    pub(super) fn token(&self) -> Option<&str> {
        self.authorization.as_ref()?.to_str().ok()?.strip_prefix(BEARER)
    }

    /// Each attempt is signed with the current time, because receivers refuse old signatures.
    pub(super) fn add_to(&self, headers: &mut HeaderMap, turn: &Turn) {
        if let Some(value) = &self.authorization {
            headers.insert(AUTHORIZATION, value.clone());
        }
        if self.keys.is_empty() {
            return;
        }
        let id = turn.record_id().to_string();
        let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let signed = format!("{id}.{seconds}.");
        let sign = |key: &Hmac<Sha256>| {
            let mac = key.clone().chain_update(&signed).chain_update(turn.payload());
            format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
        };
        let signatures = self.keys.iter().map(sign).collect::<Vec<_>>().join(" ");
        headers.insert("webhook-id", id.try_into().expect("an id is ASCII"));
        headers.insert("webhook-timestamp", seconds.into());
        headers.insert("webhook-signature", signatures.try_into().expect("Base64 is ASCII"));
    }
}

fn authorization(token: &str) -> Result<HeaderValue, CliError> {
    let token = token.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("the bearer token must be one word of printable ASCII".into());
    }
    let mut value = HeaderValue::try_from(format!("{BEARER}{token}")).expect("it is ASCII");
    value.set_sensitive(true);
    Ok(value)
}

fn keys(secrets: &str) -> Result<Vec<Hmac<Sha256>>, CliError> {
    let key = |secret: &str| {
        let bytes = STANDARD.decode(secret.strip_prefix("whsec_").unwrap_or(secret)).ok()?;
        Hmac::new_from_slice(&bytes).ok().filter(|_| bytes.len() >= KEY_BYTES_MIN)
    };
    let keys: Option<Vec<_>> = secrets.split_whitespace().map(key).collect();
    keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
        format!(
            "a signing secret must be `whsec_` and at least {KEY_BYTES_MIN} bytes in Base64; create one with \
             `echo whsec_$(openssl rand -base64 32)`"
        )
        .into()
    })
}
