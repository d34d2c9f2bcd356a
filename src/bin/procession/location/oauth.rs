//! `--oauth-command`: runs a shell command that prints a token. No error repeats the command or its output.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use procession::BoxError;
use procession::kafka::OAuthToken;
use serde::Deserialize;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(5);
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
/// For a token that does not say when it expires.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(60);
const EXPECTED: &str = "it must print only a token, or a JSON object with `access_token`, `accessToken` or `token`, and optionally `expires_in` in seconds and `extensions`; run it in a shell to see its output";

/// The extensions that the command prints override `extensions`.
pub(super) fn fetch(
    script: &str,
    extensions: &BTreeMap<String, String>,
) -> Result<OAuthToken, BoxError> {
    let started = SystemTime::now();
    let output = run(script)?;
    Ok(parse(output.trim_start_matches('\u{feff}').trim(), started, extensions.clone())
        .ok_or(EXPECTED)?)
}

fn run(script: &str) -> Result<String, BoxError> {
    let mut command = Command::new("sh");
    // Its messages may have secrets too, as those of `curl -v` do.
    command.args(["-c", script]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    let mut child = command.spawn().map_err(|e| format!("cannot start sh: {e}"))?;
    let output = output_of(&mut child);
    if output.is_err() {
        // Each of these fails only if the command has ended already.
        #[cfg(unix)]
        let _ = rustix::process::kill_process_group(
            rustix::process::Pid::from_child(&child),
            rustix::process::Signal::KILL,
        );
        let _ = child.kill().and_then(|()| child.wait());
    }
    output
}

fn output_of(child: &mut Child) -> Result<String, BoxError> {
    let (stdout, deadline) = (child.stdout.take().expect("it is piped"), Instant::now() + TIMEOUT);
    let reader =
        thread::Builder::new().spawn(|| io::read_to_string(stdout.take(OUTPUT_BYTES_MAX + 1)))?;
    while !reader.is_finished() || child.try_wait()?.is_none() {
        if Instant::now() >= deadline {
            return Err(format!("it did not finish within {TIMEOUT:?}; check that it reaches its server, and asks for no input").into());
        }
        thread::sleep(POLL_EVERY);
    }
    let output = reader.join().ok().and_then(Result::ok).ok_or(EXPECTED)?;
    if output.len() as u64 > OUTPUT_BYTES_MAX {
        return Err(format!("it printed more than {OUTPUT_BYTES_MAX} bytes; {EXPECTED}").into());
    }
    match child.wait()? {
        status if status.success() => Ok(output),
        status => {
            Err(format!("it ended with {status}; run it in a shell to see its messages").into())
        }
    }
}

#[derive(Deserialize)]
struct Answer {
    #[serde(alias = "accessToken", alias = "AccessToken")]
    access_token: Option<String>,
    #[serde(alias = "Token")]
    token: Option<String>,
    /// Some servers send it as a string.
    #[serde(alias = "expiresIn", alias = "ExpiresIn")]
    expires_in: Option<Value>,
    extensions: Option<BTreeMap<String, String>>,
}

fn parse(output: &str, now: SystemTime, mut all: BTreeMap<String, String>) -> Option<OAuthToken> {
    let answer = match serde_json::from_str(output) {
        Ok(object @ Value::Object(_)) => object,
        // What `jq` prints for a missing field.
        Ok(Value::Null) => return None,
        _ => serde_json::json!({"token": output.trim_matches(['"', '\''])}),
    };
    let Answer { access_token, token, expires_in, extensions } =
        serde_json::from_value(answer).ok()?;
    let value = access_token.or(token).filter(|it| is_token(it))?;
    let stated = match expires_in {
        Some(seconds) => Some(after(now, &seconds)?),
        None => None,
    };
    // A saved answer has an `expires_in` that began long ago.
    let claimed = claims(&value).and_then(|it| after(UNIX_EPOCH, &it["exp"]));
    let expiry = stated.into_iter().chain(claimed).min().unwrap_or(now + LIFETIME_DEFAULT);
    let mut token = OAuthToken::new(value, expiry);
    all.extend(extensions.unwrap_or_default());
    for (name, value) in all {
        token = token.extension(name, value);
    }
    Some(token)
}

/// Of a JWT. The broker checks its signature.
fn claims(token: &str) -> Option<Value> {
    let claims = token.split('.').nth(1).filter(|_| is_token(token))?;
    let json = URL_SAFE_NO_PAD.decode(claims.trim_end_matches('=')).ok()?;
    serde_json::from_slice(&json).ok().filter(Value::is_object)
}

/// The characters of RFC 6750.
fn is_token(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._~+/=".contains(c))
}

fn after(start: SystemTime, seconds: &Value) -> Option<SystemTime> {
    let seconds = seconds.as_f64().or_else(|| seconds.as_str()?.parse().ok())?;
    start.checked_add(Duration::try_from_secs_f64(seconds).ok()?)
}
