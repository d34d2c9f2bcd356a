//! Connecting to a topic: what can be chosen.

use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, IntoFuture};
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures::channel::oneshot;
use procession_core::{BoxError, Error, ErrorKind, Router};

use crate::KafkaLog;
use crate::log::{check_sending, enter};
use crate::names::check_topic;
use crate::oauth::{OAuthToken, Tokens};
use crate::reserved;
use crate::router::Murmur2;
use crate::settings::Settings;

/// How to reach a topic, and what its members and producers are told. Await it, or call
/// [`connect_blocking`](Self::connect_blocking).
#[derive(Clone)]
#[must_use = "nothing is connected until the options are awaited"]
pub struct KafkaOptions {
    pub(crate) topic: String,
    pub(crate) settings: Settings,
    /// The first property that was refused: reported when the options are used.
    refused: Option<Error>,
    pub(crate) router: Arc<dyn Router>,
    pub(crate) create: Option<(NonZeroU32, u16)>,
    pub(crate) topic_config: BTreeMap<String, String>,
    pub(crate) protocol: Protocol,
    pub(crate) progress_bytes_max: usize,
    pub(crate) connect_within: Duration,
}

/// How the members of a subscription agree on who owns which partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Protocol {
    /// Only what moves is given up (`cooperative-sticky`). All members must use it, so a
    /// subscription that clients of another kind share needs [`Eager`](Self::Eager) for as long.
    #[default]
    Cooperative,
    /// Everything is given up and assigned anew at each change (`range`): what Kafka's clients did
    /// by default for most of their life.
    Eager,
    /// The broker decides (KIP-848, brokers from 4.0 on). Experimental: the session timeout is the
    /// broker's, and so is the assignor.
    Consumer,
}

impl KafkaOptions {
    pub(crate) fn new(brokers: String, topic: String) -> Self {
        Self {
            topic,
            settings: Settings::new(brokers),
            refused: None,
            router: Arc::new(Murmur2),
            create: None,
            topic_config: BTreeMap::new(),
            protocol: Protocol::default(),
            progress_bytes_max: 4096,
            connect_within: Duration::from_secs(10),
        }
    }

    /// Sets a property of librdkafka, by its own name: `security.protocol`, `client.rack`,
    /// `fetch.min.bytes`. It goes to every client that is made for this topic.
    ///
    /// Properties that this crate sets itself are accepted only with the same value (`acks=all`,
    /// `enable.auto.commit=false`). Other values, unknown properties and conflicting ones are refused with the
    /// reason when connecting.
    pub fn set(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        if let Err(error) = self.settings.set(name.into(), value.into()) {
            self.refused.get_or_insert(error);
        }
        self
    }

    /// Authenticates with SASL/OAUTHBEARER, as used for OIDC and Amazon MSK IAM. `security.protocol` then
    /// defaults to `SASL_SSL`. Needs the feature `ssl` (`kafka-ssl` of `procession`).
    ///
    /// `provider` is called when connecting, and then on a background thread in the second half of each token's
    /// lifetime. All clients created from these options and their clones share the token. The provider may block,
    /// but needs a timeout of its own: connecting and closing a client wait for it.
    ///
    /// If the first call fails, connecting fails with [`Denied`](ErrorKind::Denied). Later failures are logged and
    /// retried, and the current token stays in use until a broker rejects it.
    ///
    /// ```no_run
    /// # use std::time::{Duration, SystemTime};
    /// # use procession_kafka::{KafkaLog, OAuthToken};
    /// # fn request_jwt() -> std::io::Result<(String, Duration)> { Ok(Default::default()) }
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let log = KafkaLog::connect("localhost:9093", "orders")
    ///     .oauth_token(|| {
    ///         let (jwt, expires_in) = request_jwt()?;
    ///         Ok(OAuthToken::new(jwt, SystemTime::now() + expires_in))
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn oauth_token(
        mut self,
        provider: impl Fn() -> Result<OAuthToken, BoxError> + Send + Sync + 'static,
    ) -> Self {
        self.settings.tokens = Some(Arc::new(Tokens::new(Box::new(provider))));
        self
    }

    /// Which group goes to which partition: [`Murmur2`], the Java client's choice, by default, so
    /// that what is sent to an existing topic lands where its other producers send it. Of no
    /// consequence for reading.
    pub fn router(mut self, router: impl Router + 'static) -> Self {
        self.router = Arc::new(router);
        self
    }

    /// Creates the topic with so many partitions and replicas if there is none. An existing one is taken as it is,
    /// and needs no Create right.
    pub const fn create(mut self, partitions: NonZeroU32, replicas: u16) -> Self {
        self.create = Some((partitions, replicas));
        self
    }

    /// Sets a property of the topic that [`create`](Self::create) creates, by Kafka's name. An existing topic is
    /// not changed. A dead-letter or park topic should have unlimited retention:
    ///
    /// ```no_run
    /// # use std::num::NonZeroU32;
    /// # use procession_kafka::KafkaLog;
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let parked = KafkaLog::connect("localhost:9092", "orders-parked")
    ///     .create(NonZeroU32::MIN, 3)
    ///     .topic_config("retention.ms", "-1")
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn topic_config(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.topic_config.insert(name.into(), value.into());
        self
    }

    /// How members agree on their partitions; [`Protocol::Cooperative`] by default.
    pub const fn protocol(mut self, protocol: Protocol) -> Self {
        self.protocol = protocol;
        self
    }

    /// The broker's `offset.metadata.max.bytes`, 4096 by default there and here: as much is known
    /// of what is finished behind an unfinished record, about 1,000 holes. At that many the
    /// partition hands out only records that cannot make more of them.
    pub const fn progress_bytes_max(mut self, bytes: usize) -> Self {
        self.progress_bytes_max = bytes;
        self
    }

    /// How long to wait for an answer of the brokers before connecting fails; 10 s by default.
    pub const fn connect_within(mut self, limit: Duration) -> Self {
        self.connect_within = limit;
        self
    }

    /// Asks the brokers for the topic.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) for a property that is refused or unknown, and a name that no topic can have,
    /// [`Unavailable`](ErrorKind::Unavailable) if no broker answers,
    /// [`NotFound`](ErrorKind::NotFound) if there is no such topic and
    /// [`create`](Self::create) was not asked for, [`Denied`](ErrorKind::Denied).
    pub fn connect_blocking(self) -> Result<KafkaLog, Error> {
        self.check()?;
        check_topic(&self.topic)?;
        enter(self)
    }

    /// Whether brokers are named, and every property was taken and can work with the others.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let hint = if self.settings.brokers.trim().is_empty() {
            Some("no broker is named; give `host:port`, several with commas")
        } else if self.settings.brokers.contains('\0') {
            Some("a broker's name has no zero byte")
        } else {
            None
        };
        if let Some(hint) = hint {
            let operation = format!("connect to topic {:?}", self.topic);
            return Err(Error::new(ErrorKind::Config, operation).with_hint(hint));
        }
        self.refused.clone().map_or(Ok(()), Err)?;
        self.settings.check_reserved(|name, value| reserved::agrees(self, name, value))?;
        if self.protocol != Protocol::Consumer {
            self.settings.check_session()?;
        }
        self.settings.check_tokens()?;
        check_sending(self)
    }
}

impl IntoFuture for KafkaOptions {
    type Output = Result<KafkaLog, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Connects on a thread of its own.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(on_a_thread("connect to the topic", move || self.connect_blocking()))
    }
}

/// Does blocking work on a thread of its own.
pub(crate) async fn on_a_thread<T: Send + 'static>(
    operation: &'static str,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (done, outcome) = oneshot::channel();
    let gone = |hint: String| Error::new(ErrorKind::Unavailable, operation).with_hint(hint);
    let work = move || drop(done.send(work()));
    if let Err(e) = thread::Builder::new().name("procession-kafka-work".to_owned()).spawn(work) {
        return Err(gone(format!("no thread could be started ({e})")));
    }
    match outcome.await {
        Ok(result) => result,
        Err(_) => Err(gone("its thread panicked".to_owned())),
    }
}

impl fmt::Debug for KafkaOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Not the properties: there are passwords among them.
        f.debug_struct("KafkaOptions")
            .field("brokers", &self.settings.brokers)
            .field("topic", &self.topic)
            .field("protocol", &self.protocol)
            .finish_non_exhaustive()
    }
}
