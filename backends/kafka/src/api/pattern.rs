//! A subscription to every topic that matches a pattern, now or later.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use procession_core::{CleanupPolicy, ConsumerBuilder, Error, ErrorKind, Log};
use regex_lite::Regex;

use super::connect::{assemble, check, cluster_id, compile, matching_names, open};
use super::log::KafkaLog;
use super::matched_log::MatchedLog;
use crate::append::Limits;
use crate::cluster::{Clients, log_uuid};
use crate::config::{KafkaOptions, Protocol};
use crate::native::{TopicId, topic_ids};
use crate::support::errors::{error, from_code};
use crate::support::{lock, spawn_blocking};

/// A topic counts as deleted if it is still missing this much later. A broker that has just started may not know it.
const CONFIRM_AFTER: Duration = Duration::from_millis(500);

impl KafkaOptions {
    /// Treats the topic name as a regular expression, such as `orders-.*`, and returns a builder for one member of the
    /// subscription `name` on every topic whose *whole* name matches, now or later. No topic needs to match yet.
    ///
    /// ```no_run
    /// # use procession_kafka::KafkaLog;
    /// # async fn audit(_: &str, _: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn f() -> Result<(), procession_core::Error> {
    /// let consumer = KafkaLog::connect("localhost:9092", "orders-.*").subscribe_matching("audit").await?;
    /// consumer.run(|turn| async move { audit(&turn.log_name(), turn.payload()).await }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The member lists the cluster's topics every 5 s, or every `topic.metadata.refresh.interval.ms` if you set that.
    /// Otherwise it works as [`KafkaLog::subscribe`] describes.
    ///
    /// | A topic | Result |
    /// |---|---|
    /// | Is created | It is read from its first record, after a rebalance |
    /// | Is deleted | [`Warning::LogRemoved`](procession_core::Warning::LogRemoved). Its running turns are cancelled, and the other topics continue |
    /// | Is deleted and created again | It is a new log: no progress, parked record or inbox entry of the old one applies. The member drains its partitions and joins again |
    /// | Begins with two underscores, or is a dead-letter, park, controls or overflow topic of this consumer | It never matches |
    /// | Is the dead-letter or park topic of another subscription | It is removed with a warning at that subscription's claim, which precedes its letters unless retention has deleted it |
    /// | Is the controls or overflow topic of another subscription | It is removed with a warning at the first record that a member of 0.2 or later has written there |
    /// | Holds dead letters that were copied to it | They run, as other records do |
    ///
    /// # Ordering
    /// Equal keys in different topics are separate groups. There is no order across topics.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// - Those of [`connect_blocking`](Self::connect_blocking).
    /// - [`Config`](ErrorKind::Config) for an invalid pattern, [`create`](Self::create),
    ///   or a `group.instance.id` under [`Protocol::Consumer`].
    ///   [`ConsumerBuilder::following`] lists what the builder refuses.
    /// - [`Unsupported`](ErrorKind::Unsupported), here or from the run, if a matching topic has no id (before Kafka
    ///   2.8). Use [`matching`](Self::matching) there.
    pub async fn subscribe_matching(
        self,
        name: impl Into<Arc<str>>,
    ) -> Result<ConsumerBuilder, Error> {
        let name = name.into();
        spawn_blocking("connect to the matching topics", move || {
            let pattern = Pattern::connect(self)?;
            let (logs, anchor) = (pattern.sources()?, pattern.anchor.clone());
            Ok(anchor.subscribe_following(name, logs, Arc::new(move || pattern.sources())))
        })
        .await
    }
}

/// Finds the topics that match. All its methods block.
struct Pattern {
    /// A log that is named after the pattern and is never read. It gives the member its options and connections.
    anchor: KafkaLog,
    regex: Regex,
    operation: String,
    clients: Arc<Clients>,
    known: Mutex<BTreeMap<String, Arc<MatchedLog>>>,
}

impl Pattern {
    fn connect(options: KafkaOptions) -> Result<Self, Error> {
        let operation = format!("connect to topics matching \"{}\"", options.topic);
        if let Some(hint) = refusal(&options) {
            return Err(Error::new(ErrorKind::Config, operation).with_hint(hint));
        }
        let clients = check(&options)?;
        let regex = compile(&options.topic, &operation)?;
        let client = clients.connect().map_err(|cause| error(operation.clone(), cause))?;
        let deadline = Instant::now() + options.connect_within;
        let cluster = cluster_id(&client, &operation, &options, None, deadline)?;
        let described = (Limits::new(&options.settings, None), Ok(CleanupPolicy::default()));
        let anchor =
            assemble(options, (&clients, client), (cluster, None), NonZeroU32::MIN, described);
        Ok(Self { anchor, regex, operation, clients, known: Mutex::default() })
    }

    /// The logs to consume now, by name. One that stays keeps its handle.
    fn sources(&self) -> Result<Vec<Arc<dyn Log>>, Error> {
        let mut known = lock(&self.known);
        let mut found = self.list()?;
        if known.keys().any(|name| !found.contains_key(name)) {
            thread::sleep(CONFIRM_AFTER);
            found = self.list()?;
        }
        let uuid = |name: &str, id| log_uuid(&self.anchor.0.cluster, name, id);
        known.retain(|name, log| {
            found.get(name).is_some_and(|id| log.info().uuid == uuid(name, *id))
        });
        found.retain(|name, _| !known.contains_key(name));
        for (name, id) in found {
            if id.is_none() {
                return Err(Error::new(ErrorKind::Unsupported, self.operation.clone()).with_hint(format!(
                    "topic \"{name}\" has no id, so a recreated topic would be taken for it; use Kafka 2.8 or \
                     later, or list the topics"
                )));
            }
            let mut options = self.anchor.options().clone();
            options.topic.clone_from(&name);
            match open(options, &self.clients) {
                Ok(log) => drop(known.insert(name, Arc::new(MatchedLog::new(log, &self.clients)))),
                // The other topics must not wait for it.
                Err(error) => {
                    tracing::warn!(target: "procession::kafka", "{}: {error}; retrying", self.operation);
                }
            }
        }
        let sources = known.values().filter(|log| log.is_source());
        Ok(sources.map(|log| Arc::clone(log) as Arc<dyn Log>).collect())
    }

    /// The matching topics, with their ids.
    fn list(&self) -> Result<HashMap<String, Option<TopicId>>, Error> {
        let (options, metadata_client) = (self.anchor.options(), self.anchor.metadata_client());
        let client = metadata_client.client();
        let found =
            matching_names(options, &client, &self.regex, &self.operation).and_then(|names| {
                if names.is_empty() {
                    return Ok(HashMap::new());
                }
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                topic_ids(client.client(), &names, options.connect_within)
                    .map_err(|code| from_code(self.operation.clone(), code))
            });
        // The client may never reconnect (see `native::Rebootstrap`). If this fails, the next error tries again.
        found.inspect_err(|_| drop(metadata_client.reconnect()))
    }
}

/// Why these options cannot be used with a pattern, if they cannot.
fn refusal(options: &KafkaOptions) -> Option<&'static str> {
    let is_static = options.settings.get("group.instance.id").is_some_and(|id| !id.is_empty());
    if options.create.is_some() {
        Some("`create` needs a topic name, not a pattern; remove it")
    } else if is_static && options.protocol == Protocol::Consumer {
        Some(
            "under the group protocol `consumer`, a member with a `group.instance.id` cannot join again after a topic was \
             recreated; remove the id, or use another protocol",
        )
    } else {
        None
    }
}
