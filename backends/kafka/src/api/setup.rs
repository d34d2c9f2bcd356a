//! What the CLI needs to set up topics. Not a public API.

use std::collections::HashMap;
use std::time::Instant;

use procession_core::Error;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::metadata::MetadataTopic;

use super::log::KafkaLog;
use crate::cluster::describe;
use crate::support::errors::{error, from_code};

#[doc(hidden)]
impl KafkaLog {
    /// The topic's properties, including those inherited from the broker. Blocks.
    pub fn topic_properties(&self) -> Result<HashMap<String, String>, Error> {
        let (state, operation) = (&self.0.state, format!("describe topic {:?}", self.topic()));
        let deadline = Instant::now() + state.options.connect_within;
        let config = describe(&state.metadata_client, self.topic(), deadline);
        Ok(config.map_err(|code| from_code(operation, code))?.0)
    }

    /// The topic's replication factor. Blocks.
    pub fn replicas(&self) -> Result<u16, Error> {
        let (state, operation) = (&self.0.state, format!("describe topic {:?}", self.topic()));
        let client = state.metadata_client.client();
        let metadata =
            client.client().fetch_metadata(Some(self.topic()), state.options.connect_within);
        let metadata = metadata.map_err(|cause| error(operation.clone(), cause))?;
        // Take the minimum, because a partition has extra replicas while it is reassigned.
        let partitions = metadata.topics().iter().flat_map(MetadataTopic::partitions);
        let count = partitions.map(|it| it.replicas().len() as u16).filter(|it| *it > 0).min();
        count.ok_or_else(|| from_code(operation, Code::LeaderNotAvailable))
    }
}
