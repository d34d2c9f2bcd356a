//! `--http`: posts each record to an endpoint, and takes the response as the verdict.

mod batch;
mod connector;
mod crashes;
mod credentials;
mod endpoint;
pub(super) mod epochs;
mod event;
mod pool;
mod refusals;
mod response;
mod rotation;
mod service;
mod statuses;
mod structured;
mod threads;
mod throttle;
mod url;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use procession::{Bulk, Consumer, Error, Summary, Tokio};

use self::credentials::{CredentialArgs, Credentials};
pub(super) use self::credentials::{SECRET_VARIABLE, TOKEN_VARIABLE};
use self::endpoint::Endpoint;
pub(super) use self::event::EventSettings;
use self::event::Events;
use self::threads::Threads;
use self::url::{Url, UrlParser};
use crate::error::CliError;
use crate::size;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "HTTP endpoint")]
pub(super) struct HttpArgs {
    /// POST each record to this URL as a CloudEvent, instead of printing it
    ///
    /// The consumer joins its subscription once the endpoint accepts connections, and leaves it after 30 s without one.
    #[arg(long, value_name = "URL", group = "handler", value_parser = UrlParser)]
    http: Option<Url>,
    /// Send the records of up to N keys in each request, as a CloudEvents batch
    ///
    /// The endpoint must list every record in its answer: {"statuses": [{"recordid": "…", "status": 200}]}.
    /// A batch that fails is split until single records do. --concurrency defaults to 8 times N.
    #[arg(long, value_name = "N", requires = "http", conflicts_with = "exec", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    http_batch: Option<u16>,
    /// The approximate limit for the body of a batch, such as 1MiB; a larger record goes alone
    #[arg(long, value_name = "BYTES", requires = "http_batch", default_value = "65536", value_parser = bytes)]
    http_batch_bytes: NonZeroUsize,
    #[command(flatten)]
    credentials: CredentialArgs,
}

/// What the command line and the configuration file say about requests.
#[derive(Debug)]
pub(super) struct HttpSettings<'a> {
    pub(super) subscription: &'a str,
    pub(super) timeout: Option<Duration>,
    pub(super) events: EventSettings,
    pub(super) threads: usize,
    pub(super) until_end: bool,
}

impl HttpArgs {
    /// `None` without `--http`. Does not connect.
    pub(super) fn open(&self, settings: HttpSettings<'_>) -> Result<Option<Push>, CliError> {
        let Some(url) = self.http.clone() else { return Ok(None) };
        let HttpSettings { subscription, timeout, events, threads, until_end } = settings;
        let credentials = Credentials::read(&self.credentials)?;
        let name_bytes = subscription.len();
        let bulk = self.http_batch.map(|records| {
            let size_of = move |turn: &_| batch::size_of(turn, name_bytes);
            Bulk::new(records.into())
                .bytes_max(self.http_batch_bytes.get(), size_of)
                .for_http(timeout)
        });
        let events = Events::new(subscription, events);
        let endpoint = Endpoint::new(url, events, credentials, timeout, subscription, until_end)?;
        let threads =
            Threads::start(threads).map_err(|e| format!("cannot start the HTTP client: {e}"))?;
        let records_per_request = self.http_batch.map_or(1, usize::from);
        Ok(Some(Push { threads, endpoint: Arc::new(endpoint), bulk, records_per_request }))
    }
}

/// The endpoint, and the threads that call it.
pub(super) struct Push {
    threads: Threads,
    endpoint: Arc<Endpoint>,
    bulk: Option<Bulk>,
    records_per_request: usize,
}

impl Push {
    /// For the consumer's workers, whose requests need tokio.
    pub(super) fn runtime(&self) -> Tokio {
        Tokio::from(self.threads.handle().clone())
    }

    pub(super) const fn sends_batches(&self) -> bool {
        self.bulk.is_some()
    }

    /// How many requests run at this concurrency, if batches are full.
    pub(super) const fn requests(&self, concurrency: usize) -> usize {
        concurrency.div_ceil(self.records_per_request)
    }

    pub(super) fn endpoint(&self) -> Arc<Endpoint> {
        Arc::clone(&self.endpoint)
    }

    pub(super) async fn run(self, consumer: Consumer) -> Result<Summary, Error> {
        let Self { threads, endpoint, bulk, .. } = self;
        threads.handle().spawn(endpoint.service().watch(consumer.handle()));
        match bulk {
            Some(bulk) => {
                bulk.run(consumer, move |turns| Arc::clone(&endpoint).post_batch(turns)).await
            }
            None => consumer.run(move |turn| Arc::clone(&endpoint).post(turn)).await,
        }
    }
}

fn bytes(text: &str) -> Result<NonZeroUsize, &'static str> {
    let bytes = size::parse(text).and_then(|it| NonZeroUsize::new(it.try_into().ok()?));
    bytes.ok_or("expected a size above 0, such as 65536, 500kB or 1MiB")
}
