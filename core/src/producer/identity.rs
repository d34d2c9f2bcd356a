//! Builds idempotent producers, whose identity survives restarts.

use std::fmt;

use super::{Producer, ProducerBuilder};
use crate::{Error, ErrorKind};

/// Builds an idempotent producer; returned by [`ProducerBuilder::id`].
#[must_use = "a builder does nothing until it is built"]
pub struct IdentityBuilder {
    pub(super) producer: ProducerBuilder,
    pub(super) name: String,
}

impl IdentityBuilder {
    /// Durably claims the next epoch of the name and returns the producer. Earlier producers with
    /// this name are fenced.
    ///
    /// # Errors
    /// - [`Unsupported`](ErrorKind::Unsupported) if the log does not deduplicate.
    /// - [`Full`](ErrorKind::Full) if the log has reached its limit of producers, or the disk is
    ///   full.
    /// - [`Config`](ErrorKind::Config) if the name is invalid.
    ///
    /// # Cancel safety
    /// If the future is dropped, the epoch may have been claimed.
    pub async fn build(self) -> Result<Producer, Error> {
        let Self { producer, name } = self;
        let enlisted = producer.log.enlist(&name).await?;
        Ok(producer.build_with(Some(enlisted)))
    }
}

impl fmt::Debug for IdentityBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdentityBuilder")
            .field("name", &self.name)
            .field("producer", &self.producer)
            .finish()
    }
}

pub(super) fn missing_identity(log: &str) -> Error {
    Error::new(ErrorKind::Config, format!("send to log \"{log}\"")).with_hint(
        "`send_as` needs an idempotent producer; build one with \
         `Producer::builder(log).id(name)`",
    )
}
