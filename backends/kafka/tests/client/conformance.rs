//! A topic of a real broker passes the whole suite.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};

use procession_conformance::{LogFactory, LogSetup, MembershipFactory};
use procession_core::{BoxFuture, ConsumerBuilder, Error, Log, Offset, Partition};
use procession_kafka::KafkaLog;

use crate::support::Admin;

/// Each log is a topic of its own.
struct Topics {
    brokers: String,
    topic: Mutex<String>,
}

impl Topics {
    fn topic(&self) -> String {
        self.topic.lock().unwrap().clone()
    }
}

impl LogFactory for Topics {
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
        Box::pin(async move {
            let topic = crate::support::topic_name("conformance");
            // What a batch of one record needs beside its key, payload and headers.
            let bytes_max = (setup.record_bytes_max + 128).to_string();
            let partitions = setup.partitions as i32;
            Admin::new(&self.brokers)
                .create(&topic, partitions, &[("max.message.bytes", &bytes_max)])
                .await;
            topic.clone_into(&mut self.topic.lock().unwrap());
            let log = KafkaLog::connect(&self.brokers, topic).await?;
            assert_eq!(log.info().record_bytes_max, setup.record_bytes_max);
            assert_eq!(log.info().partitions, NonZeroU32::new(setup.partitions).unwrap());
            Ok(Arc::new(log) as Arc<dyn Log>)
        })
    }

    fn reopen(&self, log: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>> {
        drop(log);
        Some(Box::pin(async {
            let log = KafkaLog::connect(&self.brokers, self.topic()).await?;
            Ok(Arc::new(log) as Arc<dyn Log>)
        }))
    }

    fn trim(
        &self,
        _: &Arc<dyn Log>,
        partition: Partition,
        offset: Offset,
    ) -> Option<BoxFuture<'_, Result<(), Error>>> {
        Some(Box::pin(async move {
            Admin::new(&self.brokers).trim(&self.topic(), partition, offset).await;
            Ok(())
        }))
    }
}

procession_conformance::log_suite!(
    #[ignore = "needs a Kafka broker; see scripts/kafka"]
    Topics { brokers: crate::support::broker(), topic: Mutex::default() }
);

impl MembershipFactory for Topics {
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
        LogFactory::create(self, setup)
    }

    fn subscribe<'a>(
        &'a self,
        log: &'a Arc<dyn Log>,
        subscription: &'a str,
    ) -> BoxFuture<'a, Result<ConsumerBuilder, Error>> {
        // A member learns of a rebalance from its next heartbeat.
        let options = KafkaLog::connect(&self.brokers, &log.info().name)
            .set("session.timeout.ms", "6000")
            .set("heartbeat.interval.ms", "200");
        Box::pin(async move { Ok(options.await?.subscribe(subscription)) })
    }

    fn trim<'a>(
        &'a self,
        log: &'a Arc<dyn Log>,
        partition: Partition,
        offset: Offset,
    ) -> Option<BoxFuture<'a, Result<(), Error>>> {
        LogFactory::trim(self, log, partition, offset)
    }
}

procession_conformance::membership_suite!(
    #[ignore = "needs a Kafka broker; see scripts/kafka"]
    Topics { brokers: crate::support::broker(), topic: Mutex::default() }
);
