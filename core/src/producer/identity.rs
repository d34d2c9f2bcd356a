//! Who sends, over restarts: so that a record that is sent again is stored once.

use std::fmt;

use super::{Producer, ProducerBuilder};
use crate::{Error, ErrorKind};

/// A producer with an identity, before it has enlisted; made by [`ProducerBuilder::id`].
#[must_use = "a builder does nothing until it is built"]
pub struct IdentityBuilder {
    pub(super) producer: ProducerBuilder,
    pub(super) name: String,
}

impl IdentityBuilder {
    /// Claims the next epoch of the name, durably, and gives the producer. From then on the
    /// producers that were built with this name before are fenced.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) if the log does not absorb repeats;
    /// [`Full`](ErrorKind::Full) if it knows as many producers as it can, or the disk is full;
    /// [`Config`](ErrorKind::Config) for a name it cannot take.
    ///
    /// # Cancel safety
    /// If this is dropped the epoch may or may not have been claimed.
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
    Error::new(ErrorKind::Config, format!("send to log \"{log}\" with a number"))
        .with_hint("the producer has no identity; build it with `Producer::builder(log).id(name)`")
}
