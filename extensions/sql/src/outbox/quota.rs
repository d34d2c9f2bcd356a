//! Limits the connections of a relay that has several outboxes.

use futures_intrusive::sync::SharedSemaphore;

use crate::session::Permit;

const CONNECTIONS_MAX: usize = 4;
/// Lower, so that an outbox whose statements wait for a lock leaves connections for the others.
const CONNECTIONS_PER_OUTBOX_MAX: usize = 2;

/// The connections that one outbox may use. Statements wait for one in the order of their arrival.
#[derive(Clone, Debug)]
pub(super) struct Quota {
    own: SharedSemaphore,
    shared: SharedSemaphore,
}

impl Quota {
    /// A quota for each outbox of one relay.
    pub(super) fn for_each_outbox() -> impl Iterator<Item = Self> + Send {
        let shared = SharedSemaphore::new(true, CONNECTIONS_MAX);
        let own = || SharedSemaphore::new(true, CONNECTIONS_PER_OUTBOX_MAX);
        std::iter::repeat_with(move || Self { own: own(), shared: shared.clone() })
    }

    pub(super) async fn acquire(&self) -> Permit {
        let own = self.own.acquire(1).await;
        [own, self.shared.acquire(1).await]
    }
}
