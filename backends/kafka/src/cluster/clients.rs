//! The clients that all logs with the same brokers, properties and token provider share.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rdkafka::error::KafkaResult;

use super::client::MetadataClient;
use crate::config::Settings;
use crate::native::{Consumer, connect_early};
use crate::support::lock;
use crate::support::pool::Pool;

/// librdkafka never forgets a topic, so the metadata client is replaced after this many logs have connected.
const CONNECTS_MAX: u32 = 256;
/// How many fetching clients may be kept for logs that have been read only once.
const OCCASIONAL_READERS_MAX: usize = 2;

/// A little more than librdkafka waits between two brokers that it picks by itself.
pub(crate) const CONNECT_EARLY_WITHIN: Duration = Duration::from_millis(300);

static ALL: Mutex<Vec<(Settings, Weak<Clients>)>> = Mutex::new(Vec::new());

/// They close with the last log.
pub(crate) struct Clients {
    settings: Settings,
    /// With the number of logs that have connected through it.
    metadata: Mutex<Option<(Arc<MetadataClient>, u32)>>,
    /// For offset queries, by [`Isolation`]. Closed when the pool is idle.
    queries: Arc<Mutex<[Option<Arc<Consumer>>; 2]>>,
    pool: Pool,
    counting: futures::lock::Mutex<()>,
    /// Oldest first.
    occasional_readers: Mutex<VecDeque<CloseReader>>,
    is_producer_valid: Mutex<bool>,
    has_unchecked_topic: AtomicBool,
}

/// Which records a read or an offset query sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// As the user's `isolation.level` says.
    Configured,
    Uncommitted,
}

type CloseReader = Box<dyn FnOnce() + Send>;

impl Clients {
    /// Connects nothing yet.
    pub(crate) fn of(settings: &Settings) -> Arc<Self> {
        let mut all = lock(&ALL);
        let mut same = all.iter().filter(|(known, _)| known.is_same(settings));
        if let Some(clients) = same.find_map(|(_, clients)| clients.upgrade()) {
            return clients;
        }
        let clients = Arc::new(Self::new(settings.clone()));
        all.push((settings.clone(), Arc::downgrade(&clients)));
        clients
    }

    fn new(settings: Settings) -> Self {
        let queries = Arc::<Mutex<[Option<Arc<Consumer>>; 2]>>::default();
        let idle = Arc::downgrade(&queries);
        let close = move || {
            // Dropped outside the lock: closing a client waits for its threads.
            drop(idle.upgrade().map(|queries| std::mem::take(&mut *lock(&queries))));
        };
        Self {
            settings,
            metadata: Mutex::default(),
            queries,
            pool: Pool::new(close),
            counting: futures::lock::Mutex::default(),
            occasional_readers: Mutex::default(),
            is_producer_valid: Mutex::default(),
            has_unchecked_topic: AtomicBool::default(),
        }
    }

    pub(crate) const fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Held by a log while it asks for its partition count, so that many topics take one thread.
    pub(crate) const fn counting(&self) -> &futures::lock::Mutex<()> {
        &self.counting
    }

    /// The metadata client, for a log that connects.
    pub(crate) fn connect(&self) -> KafkaResult<Arc<MetadataClient>> {
        let mut metadata = lock(&self.metadata);
        let (client, connects) = match &mut *metadata {
            Some(existing) => existing,
            none => {
                none.insert((Arc::new(MetadataClient::new(self.settings.client(&[], &[]))?), 0))
            }
        };
        *connects += 1;
        if *connects > CONNECTS_MAX {
            *connects = 1;
            client.reconnect()?;
        }
        Ok(Arc::clone(client))
    }

    /// The client for offset queries. It fetches no records, so a query never waits behind a fetch. Blocks.
    pub(crate) fn queries(&self, isolation: Isolation) -> KafkaResult<Arc<Consumer>> {
        let mut queries = lock(&self.queries);
        let slot = &mut queries[isolation as usize];
        if let Some(client) = slot {
            return Ok(Arc::clone(client));
        }
        let fixed: &[_] = match isolation {
            Isolation::Configured => &[],
            Isolation::Uncommitted => &[("isolation.level", "read_uncommitted")],
        };
        let client = Arc::new(Consumer::new(&self.settings.client(&[], fixed))?);
        *slot = Some(Arc::clone(&client));
        drop(queries);
        connect_early(client.client(), CONNECT_EARLY_WITHIN);
        Ok(client)
    }

    /// Later queries get a new client. Those of other topics that are running finish on this one.
    pub(crate) fn retire(&self, client: &Arc<Consumer>) {
        for slot in lock(&self.queries).iter_mut() {
            slot.take_if(|current| Arc::ptr_eq(current, client));
        }
    }

    /// Makes room for a client that may serve just one read, by closing the oldest of that kind. Blocks.
    pub(crate) fn add_occasional_reader(&self, close: CloseReader) {
        let mut readers = lock(&self.occasional_readers);
        readers.push_back(close);
        let oldest = (readers.len() > OCCASIONAL_READERS_MAX).then(|| readers.pop_front());
        drop(readers);
        if let Some(close) = oldest.flatten() {
            close();
        }
    }

    /// Returns true once. Credentials that may not read one topic's properties usually may read none.
    pub(crate) fn is_first_unchecked_topic(&self) -> bool {
        !self.has_unchecked_topic.swap(true, Ordering::Relaxed)
    }

    /// Runs a check of the producer's properties, unless it has passed before.
    pub(crate) fn check_producer<E>(&self, check: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let mut is_valid = lock(&self.is_producer_valid);
        if !*is_valid {
            check()?;
            *is_valid = true;
        }
        Ok(())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        // Dropped outside the lock: a token provider may own another log.
        let is_gone = |(_, clients): &mut (Settings, Weak<Self>)| clients.strong_count() == 0;
        let gone: Vec<_> = lock(&ALL).extract_if(.., is_gone).collect();
        drop(gone);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::KafkaOptions;

    #[test]
    fn only_equal_brokers_properties_and_token_providers_share() {
        let options = |topic: &str| {
            KafkaOptions::new("127.0.0.1:1".to_owned(), topic.to_owned()).set("sasl.password", "a")
        };
        let shares = |one: &KafkaOptions, other: &KafkaOptions| {
            Arc::ptr_eq(&Clients::of(&one.settings), &Clients::of(&other.settings))
        };
        let with_token = || options("a").oauth_token(|| Err("unused".into()));
        let (plain, token) = (options("a"), with_token());
        assert!(shares(&plain, &options("b")) && shares(&token, &token.clone()));
        assert!(!shares(&plain, &options("a").set("sasl.password", "b")));
        assert!(!shares(&plain, &options("a").set("client.rack", "b")));
        assert!(!shares(&plain, &token) && !shares(&token, &with_token()));
        let elsewhere = KafkaOptions::new("127.0.0.1:2".to_owned(), "a".to_owned());
        assert!(!shares(&plain, &elsewhere.set("sasl.password", "a")));
    }
}
