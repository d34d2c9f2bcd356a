//! Recognises an outage of the endpoint from the failures since its last success.

use procession::GroupKey;

/// One key or tenant can fail by its own fault, but two of them in a row hardly can.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// The keys whose requests have not reached the service.
    unreached: Distinct,
    /// The tenants for which the endpoint was unavailable.
    unavailable: Distinct,
}

#[derive(Debug, Default)]
enum Distinct {
    #[default]
    None,
    One(Option<GroupKey>),
    Several,
}

impl Outage {
    /// A connection has broken, or a gateway has answered in place of the service. Returns whether that is an outage.
    pub(super) fn unreached(&mut self, key: Option<GroupKey>) -> bool {
        self.unreached.add(key);
        matches!(self.unreached, Distinct::Several)
    }

    pub(super) fn unavailable(&mut self, tenant: Option<GroupKey>) {
        self.unavailable.add(tenant);
    }

    /// Whether the endpoint is unavailable for several tenants, or for one if it has never accepted a request.
    pub(super) const fn is_general(&self, has_accepted: bool) -> bool {
        match self.unavailable {
            Distinct::None => false,
            Distinct::One(_) => !has_accepted,
            Distinct::Several => true,
        }
    }
}

impl Distinct {
    fn add(&mut self, name: Option<GroupKey>) {
        match self {
            Self::None => *self = Self::One(name),
            Self::One(first) if *first != name => *self = Self::Several,
            Self::One(_) | Self::Several => {}
        }
    }
}
