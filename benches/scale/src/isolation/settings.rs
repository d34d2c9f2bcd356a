//! The settings in which a case differs from the defaults.

use procession::{ConsumerBuilder, GroupKey};
use serde::{Deserialize, Serialize};

use super::workload::key_number;

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Settings {
    pub(crate) tenants: Option<Tenants>,
    pub(crate) concurrency: Option<usize>,
    /// Whether the case's second log is its `progress_overflow`.
    pub(crate) overflow: bool,
}

/// The first `noisy_keys` keys belong to one tenant, and the rest to `others` tenants, round robin.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Tenants {
    pub(crate) noisy_keys: u32,
    pub(crate) others: u32,
}

impl Settings {
    /// One tenant with the lagging keys, and 100 with the healthy ones.
    pub(crate) fn noisy_tenant(noisy_keys: u32) -> Self {
        Self { tenants: Some(Tenants { noisy_keys, others: 100 }), ..Self::default() }
    }

    pub(crate) fn apply(self, mut builder: ConsumerBuilder) -> ConsumerBuilder {
        if let Some(tenants) = self.tenants {
            builder = builder.tenant("number", move |key| tenants.of(key));
        }
        if let Some(turns) = self.concurrency {
            builder = builder.concurrency(turns);
        }
        builder
    }
}

impl Tenants {
    fn of(self, key: &GroupKey) -> Option<GroupKey> {
        Some(match key_number(key.as_str()?)?.checked_sub(self.noisy_keys) {
            None => "noisy".into(),
            Some(number) => (number % self.others).to_string().into(),
        })
    }
}
