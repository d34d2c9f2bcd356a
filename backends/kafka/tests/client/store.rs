//! The progress in commit metadata passes the whole suite of stores.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use procession_conformance::StoreFactory;
use procession_core::{
    BoxFuture, Commit, Committed, Epoch, Error, Key, Log, LogInfo, LogUuid, Offset, OffsetStore,
    Progress,
};
use procession_kafka::{KafkaLog, KafkaStore};

use crate::support::{Admin, topic_name};

/// The suite's logs and subscriptions, each under a name that no other test has: a cluster knows
/// all groups of all topics.
struct Stores {
    brokers: String,
    prefix: String,
    topics: Mutex<HashMap<LogUuid, KafkaLog>>,
}

/// As many partitions as the suite speaks of.
const PARTITIONS: i32 = 10;

impl Stores {
    async fn topic(&self, log: LogUuid) -> Result<KafkaLog, Error> {
        if let Some(topic) = self.topics.lock().unwrap().get(&log) {
            return Ok(topic.clone());
        }
        let topic = topic_name("store");
        Admin::new(&self.brokers).create(&topic, PARTITIONS, &[]).await;
        let topic = KafkaLog::connect(&self.brokers, topic).await?;
        Ok(self.topics.lock().unwrap().entry(log).or_insert(topic).clone())
    }

    /// The store that keeps this key, and the key as it is there.
    async fn place(&self, key: &Key) -> Result<(KafkaStore, Key), Error> {
        let topic = self.topic(key.log).await?;
        let subscription = format!("{}{}", self.prefix, key.subscription).into();
        Ok((topic.store(), Key { subscription, log: topic.info().uuid, partition: key.partition }))
    }
}

#[async_trait]
impl OffsetStore for Stores {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let (store, key) = self.place(key).await?;
        store.claim(&key, floor, start).await
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let mut answers = Vec::new();
        for Commit { key, epoch, progress } in batch {
            let (store, key) = self.place(key).await?;
            let commit = Commit { key: &key, epoch: *epoch, progress };
            answers.extend(store.commit(&[commit]).await?);
        }
        Ok(answers)
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        let (store, key) = self.place(key).await?;
        store.read(&key).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        let topics = self.topics.lock().unwrap().clone();
        let mut keys = Vec::new();
        for (log, topic) in topics {
            for key in topic.store().list().await? {
                let Some(name) = key.subscription.strip_prefix(&self.prefix) else { continue };
                keys.push(Key { subscription: name.into(), log, partition: key.partition });
            }
        }
        Ok(keys)
    }

    async fn list_of(&self, name: &str, logs: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        let mut keys = Vec::new();
        for LogInfo { uuid, .. } in logs.iter().map(|info| &**info) {
            let topic = self.topic(*uuid).await?;
            let name = format!("{}{name}", self.prefix);
            for key in topic.store().list_of(&name, &[topic.info()]).await? {
                let subscription = key.subscription[self.prefix.len()..].into();
                keys.push(Key { subscription, log: *uuid, partition: key.partition });
            }
        }
        Ok(keys)
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        let (store, key) = self.place(key).await?;
        store.forget(&key).await
    }
}

struct Brokers(String);

impl StoreFactory for Brokers {
    fn create(&self) -> BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>> {
        let (brokers, prefix) = (self.0.clone(), topic_name("store"));
        let stores = Stores { brokers, prefix, topics: Mutex::default() };
        Box::pin(async { Ok(Arc::new(stores) as Arc<dyn OffsetStore>) })
    }

    /// A store holds nothing itself.
    fn reopen(
        &self,
        store: Arc<dyn OffsetStore>,
    ) -> Option<BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>>> {
        Some(Box::pin(async { Ok(store) }))
    }
}

procession_conformance::store_suite!(
    #[ignore = "needs a Kafka broker; see scripts/kafka"]
    Brokers(crate::support::broker())
);
