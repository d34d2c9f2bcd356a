//! Runs blocking broker requests on lookup threads, which send their results to the mailbox.
//!
//! On the poll thread they would delay fetching and the detection of lost partitions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::PartitionId;
use rdkafka::TopicPartitionList;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::Owner;
use crate::group::commands::Sight;
use crate::group::driver::progress::{ASK_WITHIN, Left, bounds, notes};
use crate::native::{GroupClient, topic_ids};
use crate::support::{number, spawn};

/// How often the ids of the topics are checked.
pub(super) const CHECK_IDS_EVERY: Duration = Duration::from_secs(10);

impl Owner {
    /// Fetches the commits for the tracker's fetch `id`.
    pub(super) fn look_for_notes(&mut self, id: usize, list: TopicPartitionList, left: Left) {
        let joining = self.joining.clone();
        let ask = move |client: &GroupClient| notes(client, &joining, (list, &left), id);
        let looks = self.look(move |client| Sight::Committed(id, ask(client)));
        if !looks {
            // No thread could be spawned; retry as after a broker error.
            self.found(id, Err(Code::Fail));
        }
    }

    /// Fetches a partition's watermarks. Returns `false` if it must be tried again.
    pub(super) fn look_for_bounds(&mut self, partition: PartitionId) -> bool {
        // The partition is no longer read.
        let Some(position) = self.readers.position(partition) else { return true };
        let (topic, number) = (self.topic(partition).to_owned(), number(partition));
        self.look(move |client| Sight::Bounds(position, bounds(client, &topic, number, ASK_WITHIN)))
    }

    /// Lists the topics. Returns whether the request is in flight.
    pub(super) fn look_for_topics(&mut self) -> bool {
        self.look(|client| Sight::Topics(client.topics(ASK_WITHIN).ok()))
    }

    /// Checks the ids of the topics, if that is due. librdkafka continues at the old position in a recreated topic,
    /// and reports nothing if that position exists.
    pub(super) fn look_for_recreated(&mut self, now: Instant) {
        if now < self.check_ids_at {
            return;
        }
        self.check_ids_at = now + CHECK_IDS_EVERY;
        let (joining, desk) = (self.joining.clone(), Arc::clone(&self.desk));
        self.aside(move || {
            let names: Vec<_> = joining.topics.iter().map(String::as_str).collect();
            let ids = topic_ids(joining.inquiry.client().client(), &names, ASK_WITHIN);
            for (name, id) in ids.unwrap_or_default() {
                if id.is_some_and(|id| !joining.is_same(&name, id)) {
                    desk.order(|orders| orders.found.push(Sight::Recreated(name)));
                }
            }
        });
    }

    /// Sends a request to the leaders of the resumed partitions. Returns whether it is in flight.
    ///
    /// A broker thread of librdkafka that has nothing to fetch sleeps for a second, and a resume does not wake it.
    pub(super) fn wake_fetchers(&mut self) -> bool {
        let mut list = TopicPartitionList::new();
        for partition in std::mem::take(&mut self.resumed) {
            list.add_partition(self.topic(partition), number(partition));
        }
        self.look(move |client| {
            client.ends(list, ASK_WITHIN);
            Sight::Woken
        })
    }

    fn look(&mut self, ask: impl FnOnce(&GroupClient) -> Sight + Send + 'static) -> bool {
        let (client, desk) = (Arc::clone(&self.client), Arc::clone(&self.desk));
        self.aside(move || {
            let sight = ask(&client);
            drop(client);
            desk.order(|orders| orders.found.push(sight));
        })
    }

    /// Runs `work` on a thread that is joined when the loop is dropped. Returns whether it started.
    pub(super) fn aside(&mut self, work: impl FnOnce() + Send + 'static) -> bool {
        self.looks.retain(|look| !look.is_finished());
        spawn("look", work).map(|thread| self.looks.push(thread)).is_ok()
    }
}
