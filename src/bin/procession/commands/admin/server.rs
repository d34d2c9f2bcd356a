//! Sends requests to an admin server.

use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use procession::admin::messages::{Outcome, Refused};
use procession::{ErrorKind, GroupKey};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::answer::Answer;
use crate::commands::token::{self, TOKEN_VARIABLE};
use crate::error::CliError;
use crate::output::names::{self, shell_word};

const URL_VARIABLE: &str = "PROCESSION_ADMIN_URL";
/// The server gives up after 30 s.
const TIMEOUT: Duration = Duration::from_secs(35);

#[derive(Clone, Debug, clap::Args)]
#[command(about = None, long_about = None, next_help_heading = "Admin server")]
pub(super) struct ServerArgs {
    /// HOST:PORT or http://HOST:PORT/PREFIX [default: PROCESSION_ADMIN_URL]
    #[arg(long, value_name = "URL", global = true)]
    url: Option<String>,
    /// Read the token from this file instead of PROCESSION_ADMIN_TOKEN
    #[arg(long, value_name = "FILE", global = true)]
    token_file: Option<PathBuf>,
    /// The subscription, if the process has several consumers
    #[arg(long, value_name = "NAME", global = true, visible_alias = "subscription")]
    consumer: Option<String>,
}

/// Not `Debug`, because it has the token.
#[derive(Clone)]
pub(super) struct Server {
    args: ServerArgs,
    url: String,
    token: Option<String>,
}

impl Server {
    pub(super) fn new(args: ServerArgs) -> Result<Self, CliError> {
        let url = args.url.clone().or_else(|| std::env::var(URL_VARIABLE).ok());
        let url = url.filter(|url| !url.is_empty()).ok_or_else(|| {
            format!("no admin server is named; pass --url HOST:PORT or set {URL_VARIABLE}")
        })?;
        let token = token::read(args.token_file.as_deref())?.filter(|it| !it.trim().is_empty());
        Ok(Self { args, url, token })
    }

    pub(super) fn consumer(&self) -> Option<&str> {
        self.args.consumer.as_deref()
    }

    pub(super) fn with_consumer(&self, name: Option<&str>) -> Self {
        let mut server = self.clone();
        server.args.consumer = name.map(str::to_owned);
        server
    }

    /// A command for the same server and consumer, to paste into a shell.
    pub(super) fn command(&self, words: &str) -> String {
        let ServerArgs { url, token_file, consumer } = self.args.clone();
        let token_file = token_file.map(|path| path.display().to_string());
        let options = [("url", url), ("token-file", token_file), ("consumer", consumer)];
        let option = |(name, value): (&str, Option<String>)| {
            Some(format!("--{name}={} ", shell_word(&value?)))
        };
        let options: String = options.into_iter().filter_map(option).collect();
        format!("procession admin {options}{}{words}", names::key_format_option())
    }

    pub(super) fn get<T: DeserializeOwned>(
        &self,
        route: &str,
        query: Query,
    ) -> Result<Answer<T>, CliError> {
        self.send("GET", route, query)
    }

    /// Also returns the answer to an action that has reached only some replicas.
    pub(super) fn post<T: DeserializeOwned>(
        &self,
        route: &str,
        query: Query,
    ) -> Result<Answer<T>, CliError> {
        self.send("POST", route, query)
    }

    fn send<T: DeserializeOwned>(
        &self,
        method: &str,
        route: &str,
        query: Query,
    ) -> Result<Answer<T>, CliError> {
        let target =
            format!("/api/{route}?{}", query.optional("consumer", self.consumer()).0.join("&"));
        let answer =
            procession::admin::call(&self.url, method, &target, self.token.as_deref(), TIMEOUT);
        let (status, body) = answer.map_err(|error| match error.kind() {
            ErrorKind::Unavailable if method == "POST" => {
                format!("{error}; if the request arrived, it may have taken effect")
            }
            _ => error.to_string(),
        })?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let url = &self.url;
        let is_partial =
            || Outcome::deserialize(&body).is_ok_and(|outcome| outcome.complete == Some(false));
        if status == 200 && body.is_object() || status == 502 && is_partial() {
            return Answer::parse(body).map_err(|cause| {
                let cause = names::escaped(&cause.to_string());
                format!("cannot read the answer of {url} to /api/{route}: {cause}; use the CLI of its version").into()
            });
        }
        let refused =
            Refused::deserialize(&body).ok().map(|refused| names::escaped(&refused.error));
        let message = match (status, refused) {
            (300..=399, _) => format!(
                "{url} answers with a redirect, which is not followed, so that the token goes nowhere else; pass the \
                 address of the admin server itself"
            ),
            (401, _) => format!(
                "the admin token is {}; set {TOKEN_VARIABLE} or pass --token-file",
                if self.token.is_some() { "wrong" } else { "missing" }
            ),
            (400, Some(error)) if error.contains("unknown field") => format!(
                "{url} has an older version of procession, which lacks an option of this command, so nothing was \
                 changed; upgrade the application, or use the command that reads the log itself: {error}"
            ),
            (_, Some(error)) => error,
            (404, None) => format!(
                "{url} has no route /api/{route}; upgrade the application if it has an older version of procession, \
                 or correct the URL"
            ),
            _ => format!(
                "{url} is not an admin server: /api/{route} answers with HTTP {status} and other content"
            ),
        };
        Err(message.into())
    }
}

const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b':');

/// The parameters of a request.
#[derive(Debug, Default)]
pub(super) struct Query(Vec<String>);

impl Query {
    pub(super) fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.0.push(format!("{name}={}", utf8_percent_encode(&value.to_string(), ENCODED)));
        self
    }

    pub(super) fn optional(self, name: &str, value: Option<impl ToString>) -> Self {
        value.into_iter().fold(self, |query, value| query.with(name, value))
    }

    pub(super) fn flag(self, name: &str, is_set: bool) -> Self {
        self.optional(name, is_set.then_some(true))
    }

    /// As `name`, or as `name_hex` if the server would not take it for text.
    pub(super) fn key(self, name: &str, key: &GroupKey) -> Self {
        match std::str::from_utf8(key.as_ref()) {
            Ok(text) if !text.contains(char::REPLACEMENT_CHARACTER) => self.with(name, text),
            _ => {
                let digits = names::hex(key.as_ref());
                self.with(&format!("{name}_hex"), digits.trim_start_matches("hex:"))
            }
        }
    }
}
