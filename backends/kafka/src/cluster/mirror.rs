//! Evidence that a commit without an origin was copied from another topic.
//!
//! Such a commit names only a topic id. If that is not the id of its topic, either a mirroring tool copied it, or a
//! member committed after the topic was recreated. The second is impossible if the named topic still exists, or if
//! the group has never had a member in this cluster.

use std::cell::OnceCell;
use std::time::Duration;

use super::client::MetadataClient;
use crate::native::{Consumer, TopicId, is_simple_group, topic_ids};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Queries the brokers when first needed. A failed request counts as no evidence.
pub(crate) struct MirrorEvidence<'a> {
    metadata_client: &'a MetadataClient,
    group: &'a str,
    is_imported: OnceCell<bool>,
    topics: OnceCell<Vec<TopicId>>,
}

impl<'a> MirrorEvidence<'a> {
    pub(crate) const fn new(metadata_client: &'a MetadataClient, group: &'a str) -> Self {
        Self { metadata_client, group, is_imported: OnceCell::new(), topics: OnceCell::new() }
    }

    /// Whether the group has commits but has never had a member.
    pub(crate) fn is_imported(&self) -> bool {
        let ask = |client: &Consumer| is_simple_group(client.client(), self.group, REQUEST_TIMEOUT);
        *self.is_imported.get_or_init(|| self.metadata_client.ask_coordinator(ask) == Ok(true))
    }

    /// Whether a commit of the group that names this other topic must be a copy.
    pub(crate) fn is_source(&self, topic: TopicId) -> bool {
        self.is_imported()
            || self.topics.get_or_init(|| self.all_topics().unwrap_or_default()).contains(&topic)
    }

    fn all_topics(&self) -> Option<Vec<TopicId>> {
        let client = self.metadata_client.client();
        let metadata = client.fetch_metadata(None, REQUEST_TIMEOUT).ok()?;
        let names: Vec<_> = metadata.topics.iter().map(|(name, _)| name.as_str()).collect();
        Some(
            topic_ids(client.client(), &names, REQUEST_TIMEOUT)
                .ok()?
                .into_values()
                .flatten()
                .collect(),
        )
    }
}
