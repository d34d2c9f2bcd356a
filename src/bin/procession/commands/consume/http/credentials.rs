//! The bearer token, fixed headers, and Standard Webhooks signatures.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use sha2::Sha256;

use super::rotation::Rotating;
use crate::commands::token::read_secret;
use crate::error::CliError;
use crate::output::note;
use crate::text_file;

pub(crate) const TOKEN_VARIABLE: &str = "PROCESSION_HTTP_TOKEN";
pub(crate) const SECRET_VARIABLE: &str = "PROCESSION_HTTP_SECRET";
const BEARER: &str = "Bearer ";
/// The least that Standard Webhooks allows.
const KEY_BYTES_MIN: usize = 24;
const HEADER_FILE_BYTES_MAX: u64 = 16 << 10;
/// Shorter header values are too common to hide.
const SECRET_BYTES_MIN: usize = 7;

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct CredentialArgs {
    /// Read a bearer token from this file instead of PROCESSION_HTTP_TOKEN
    #[arg(long, value_name = "FILE", requires = "http", conflicts_with = "exec")]
    http_token_file: Option<PathBuf>,
    /// Read Standard Webhooks signing secrets from this file instead of PROCESSION_HTTP_SECRET
    #[arg(long, value_name = "FILE", requires = "http", conflicts_with = "exec")]
    http_secret_file: Option<PathBuf>,
    /// Add this header to every request; can be repeated
    #[arg(long, value_name = "NAME: VALUE", requires = "http", conflicts_with = "exec")]
    http_header: Vec<String>,
    /// Add the secret headers in this file, with one NAME: VALUE per line
    #[arg(long, value_name = "FILE", requires = "http", conflicts_with = "exec")]
    http_header_file: Option<PathBuf>,
}

pub(super) struct Credentials {
    authorization: Rotating<Option<HeaderValue>>,
    fixed: Rotating<HeaderMap>,
    /// Several while a secret is being replaced.
    keys: Rotating<Vec<Vec<u8>>>,
}

impl Credentials {
    /// No error repeats a secret.
    pub(super) fn read(args: &CredentialArgs) -> Result<Self, CliError> {
        let file = args.http_token_file.clone();
        let authorization = Rotating::new(file.clone(), move || {
            let token = read_secret("the bearer token", file.as_deref(), TOKEN_VARIABLE)?;
            token.as_deref().map(authorization).transpose()
        })?;
        let file = args.http_secret_file.clone();
        let keys = Rotating::new(file.clone(), move || {
            let secrets = read_secret("the signing secret", file.as_deref(), SECRET_VARIABLE)?;
            Ok(secrets.as_deref().map(keys).transpose()?.unwrap_or_default())
        })?;
        let (file, given) = (args.http_header_file.clone(), args.http_header.clone());
        let fixed = Rotating::new(file.clone(), move || fixed_headers(&given, file.as_deref()))?;
        if authorization.current().is_some() && fixed.current().contains_key(AUTHORIZATION) {
            return Err(
                "there is both a bearer token and an Authorization header; remove one".into()
            );
        }
        for name in fixed.current().keys().filter(|it| it.as_str().contains('_')) {
            note(&format!(
                "proxies and servers may drop the header {name}, because it has an underscore; use a hyphen if your \
                 service accepts it"
            ));
        }
        Ok(Self { authorization, fixed, keys })
    }

    /// What a message must not repeat from a response.
    pub(super) fn secrets(&self) -> Vec<String> {
        let (tokens, fixed) = (self.authorization.recent(), self.fixed.recent());
        let tokens =
            tokens.iter().filter_map(|it| (**it).as_ref()?.to_str().ok()?.strip_prefix(BEARER));
        let values = fixed.iter().flat_map(|it| it.values()).filter_map(|it| it.to_str().ok());
        let words = values.flat_map(|it| [it].into_iter().chain(it.split(' ')));
        tokens.chain(words.filter(|it| it.len() >= SECRET_BYTES_MIN)).map(str::to_owned).collect()
    }

    /// Each attempt is signed with the current time, because receivers refuse old signatures.
    pub(super) fn add_to(&self, headers: &mut HeaderMap, id: impl Display, body: &[u8]) {
        headers.extend(HeaderMap::clone(&self.fixed.current()));
        if let Some(value) = &*self.authorization.current() {
            headers.insert(AUTHORIZATION, value.clone());
        }
        let keys = self.keys.current();
        if keys.is_empty() {
            return;
        }
        let id = id.to_string();
        let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let signed = format!("{id}.{seconds}.");
        let sign = |key: &Vec<u8>| {
            let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
            let mac = mac.chain_update(&signed).chain_update(body);
            format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
        };
        let signatures = keys.iter().map(sign).collect::<Vec<_>>().join(" ");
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

fn keys(secrets: &str) -> Result<Vec<Vec<u8>>, CliError> {
    let key = |secret: &str| {
        let bytes = STANDARD.decode(secret.strip_prefix("whsec_").unwrap_or(secret)).ok()?;
        (bytes.len() >= KEY_BYTES_MIN).then_some(bytes)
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

fn fixed_headers(given: &[String], file: Option<&Path>) -> Result<HeaderMap, CliError> {
    let mut headers = HeaderMap::new();
    if let Some(path) = file {
        let failed = |cause: String| format!("cannot read the file of --http-header-file: {cause}");
        let text = text_file::read(path, HEADER_FILE_BYTES_MAX).map_err(failed)?;
        let lines = text.lines().map(str::trim).zip(1..);
        for (line, number) in lines.filter(|(it, _)| !it.is_empty() && !it.starts_with('#')) {
            let (name, value) = header(line).map_err(|e| failed(format!("line {number}: {e}")))?;
            headers.append(name, value);
        }
        // It may be in the middle of being replaced.
        if headers.is_empty() {
            return Err(failed("it has no header".to_owned()).into());
        }
    }
    for line in given {
        let (name, value) = header(line).map_err(|e| format!("invalid --http-header: {e}"))?;
        headers.append(name, value);
    }
    Ok(headers)
}

fn header(line: &str) -> Result<(HeaderName, HeaderValue), String> {
    const EXPECTED: &str = "expected NAME: VALUE in printable ASCII";
    let (name, value) = line.split_once(':').filter(|_| line.is_ascii()).ok_or(EXPECTED)?;
    let name = HeaderName::try_from(name.trim()).map_err(|_| EXPECTED)?;
    let own = ["ce-", "webhook-", "content-length", "transfer-encoding"];
    if own.iter().any(|start| name.as_str().starts_with(start)) {
        return Err(format!("{name} describes the record, so it cannot be fixed; remove it"));
    }
    let mut value = HeaderValue::try_from(value.trim()).map_err(|_| EXPECTED)?;
    value.set_sensitive(true);
    Ok((name, value))
}
