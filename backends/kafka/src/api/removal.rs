//! Removes a consumer group's progress in a topic, and the topics that belong to the group.

use std::collections::BTreeSet;
use std::sync::Arc;

use procession_core::{Error, ErrorKind, Key, Log, OffsetStore, Partition};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::expiry::OfflineCopies;
use super::log::KafkaLog;
use super::offset_client::{REQUEST_TIMEOUT, all_partitions};
use crate::config::check_subscription;
use crate::native::{all_committed_by, delete_offsets, delete_topic};
use crate::support::errors::from_code;
use crate::support::spawn_blocking;

impl KafkaLog {
    /// Deletes a consumer group's offsets in this topic, and their copies in the topic `NAME-controls`. The broker
    /// deletes a group that has no offsets left.
    ///
    /// Without the Delete permission on the group, the offsets are marked as [forgotten](OffsetStore::forget) instead.
    /// Other Kafka clients then see them until they expire.
    ///
    /// # Cancel safety
    /// If the future is dropped, the offsets may have been deleted without their copies. The call can be repeated.
    ///
    /// # Errors
    /// [`Locked`](ErrorKind::Locked) while the group has members; [`NotFound`](ErrorKind::NotFound) if it has no
    /// progress in this topic.
    pub async fn remove_subscription(&self, name: &str) -> Result<(), Error> {
        let operation = format!("remove subscription {name:?} of topic {:?}", self.topic());
        let has_members = || {
            Error::new(ErrorKind::Locked, operation.clone())
                .with_hint("it has members; stop them first")
        };
        if !self.members(name).await?.is_empty() {
            return Err(has_members());
        }
        let progress = self.offsets(name).all_progress().await?;
        if progress.iter().all(Option::is_none) {
            return Err(Error::new(ErrorKind::NotFound, operation));
        }
        let subscription: Arc<str> = name.into();
        match self.delete_offsets(&subscription).await? {
            Ok(()) => {}
            Err(Code::GroupSubscribedToTopic | Code::NonEmptyGroup) => return Err(has_members()),
            Err(Code::GroupAuthorizationFailed | Code::UnsupportedFeature) => {
                let store = self.store();
                let log = self.info().uuid;
                for partition in (0..self.readable_partitions().get()).map(Partition::new) {
                    let subscription = Arc::clone(&subscription);
                    store.forget(&Key { subscription, log, partition }).await?;
                }
            }
            Err(code) => return Err(from_code(operation, code)),
        }
        OfflineCopies::default().remove(self, &subscription).await
    }

    async fn delete_offsets(&self, group: &Arc<str>) -> Result<Result<(), Code>, Error> {
        let log = self.clone();
        let group = Arc::clone(group);
        spawn_blocking("delete the offsets", move || {
            let partitions = all_partitions(&log);
            Ok(log.metadata_client().ask_coordinator(|client| {
                delete_offsets(client, &group, &partitions, REQUEST_TIMEOUT)
            }))
        })
        .await
    }

    /// The other topics in which a consumer group has offsets. For the removal of a subscription.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn other_topics_of(&self, subscription: &str) -> Result<BTreeSet<String>, Error> {
        const OPERATION: &str = "list the topics of a subscription";
        check_subscription(subscription, OPERATION)?;
        let log = self.clone();
        let group = subscription.to_owned();
        spawn_blocking(OPERATION, move || {
            let offsets = log
                .metadata_client()
                .ask_coordinator(|client| all_committed_by(client, &group, REQUEST_TIMEOUT))
                .map_err(|code| from_code(OPERATION, code))?;
            let places = offsets.into_iter().map(|(place, ..)| place);
            let others = places.filter(|place| place.offset >= 0 && place.topic != log.topic());
            Ok(others.map(|place| place.topic).collect())
        })
        .await
    }

    /// Deletes this topic. For the removal of a subscription.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn delete(self) -> Result<(), Error> {
        spawn_blocking("delete the topic", move || {
            delete_topic(&self.metadata_client().client(), self.topic(), REQUEST_TIMEOUT)
                .map_err(|(code, _)| from_code(format!("delete topic {:?}", self.topic()), code))
        })
        .await
    }
}
