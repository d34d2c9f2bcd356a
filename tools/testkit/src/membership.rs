//! Memberships through which a test sends events to a consumer.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use async_trait::async_trait;
use procession_core::{
    Budget, Claim, Error, Event, Inlet, LocalMembership, Membership, Offset, PartitionId, Seat,
    Subscription,
};

/// A [`LocalMembership`] that keeps the inlet of the last member that joined.
#[derive(Clone, Default)]
pub struct InletSpy {
    inner: LocalMembership,
    inlet: Arc<Mutex<Option<Arc<dyn Inlet>>>>,
}

impl InletSpy {
    pub fn new(inner: LocalMembership) -> Self {
        Self { inner, inlet: Arc::default() }
    }

    pub fn inlet(&self) -> Arc<dyn Inlet> {
        self.inlet.lock().unwrap().clone().unwrap()
    }
}

#[async_trait]
impl Membership for InletSpy {
    async fn join(&self, to: &Subscription, inlet: Arc<dyn Inlet>) -> Result<Box<dyn Seat>, Error> {
        *self.inlet.lock().unwrap() = Some(Arc::clone(&inlet));
        self.inner.join(to, inlet).await
    }
}

/// Reads nothing, and assigns only what the test says.
#[derive(Clone, Default)]
pub struct ManualMembership {
    at_join: Option<Vec<PartitionId>>,
    inlets: Arc<Mutex<Vec<Arc<dyn Inlet>>>>,
    started: Arc<Mutex<Vec<(Claim, Offset)>>>,
}

impl ManualMembership {
    /// Assigns these partitions to a member when it joins.
    pub fn assigning(partitions: Vec<PartitionId>) -> Self {
        Self { at_join: Some(partitions), ..Self::default() }
    }

    /// Members are numbered in the order in which they joined.
    pub fn inlet(&self, member: usize) -> Arc<dyn Inlet> {
        Arc::clone(&self.inlets.lock().unwrap()[member])
    }

    /// The calls of [`Seat::start`] so far.
    pub fn started(&self) -> Vec<(Claim, Offset)> {
        self.started.lock().unwrap().clone()
    }
}

#[async_trait]
impl Membership for ManualMembership {
    async fn join(&self, _: &Subscription, inlet: Arc<dyn Inlet>) -> Result<Box<dyn Seat>, Error> {
        if let Some(partitions) = &self.at_join {
            inlet.event(Event::Assigned(partitions.clone()));
        }
        self.inlets.lock().unwrap().push(inlet);
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Seat for ManualMembership {
    fn start(&self, claim: Claim, from: Offset) {
        self.started.lock().unwrap().push((claim, from));
    }
    fn credit(&self, _: Claim, _: Budget) {}
    fn live(&self) -> bool {
        true
    }
    async fn drive(&self) -> Error {
        pending().await
    }
    async fn leave(&self, _: Instant) -> Result<(), Error> {
        Ok(())
    }
}
