//! Pauses and limits that are stored for a whole subscription.

mod commit_copies;
mod encoding;
pub(crate) mod handover;
mod in_log;

pub(crate) use commit_copies::Expiry;
pub use commit_copies::{CommitCopies, ExpiringStore, LoadedCopies, RawCommit};
pub(crate) use encoding::{decode, encode};
pub(crate) use in_log::{ControlLog, EntryKey};

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;

use crate::Error;
use crate::executor::TenantLimits;
use crate::log::{Log, Version};
use crate::types::GroupKey;

/// A pause or a limit for all members of a subscription; see [`Handle::store_control`](crate::Handle::store_control).
///
/// It serializes as `{"kind": "pause_tenant", "name": "acme"}`, and `limit_tenant` also has `limits`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Control {
    /// Pauses a key, like [`Handle::pause_group`](crate::Handle::pause_group).
    PauseGroup(GroupKey),
    /// Removes the stored pause of a key.
    ResumeGroup(GroupKey),
    /// Pauses a tenant, like [`Handle::pause_tenant`](crate::Handle::pause_tenant).
    PauseTenant(GroupKey),
    /// Removes the stored pause of a tenant.
    ResumeTenant(GroupKey),
    /// Replaces the stored limits of a tenant. Each limit that is set overrides that of the members' own settings.
    /// [`TenantLimits::new`] removes them.
    LimitTenant(GroupKey, TenantLimits),
}

impl Control {
    pub(crate) const fn name(&self) -> &GroupKey {
        let (Self::PauseGroup(name)
        | Self::ResumeGroup(name)
        | Self::PauseTenant(name)
        | Self::ResumeTenant(name)
        | Self::LimitTenant(name, _)) = self;
        name
    }

    /// The control that removes this one.
    pub(crate) fn removal(&self) -> Self {
        let name = self.name().clone();
        match self {
            Self::PauseGroup(_) | Self::ResumeGroup(_) => Self::ResumeGroup(name),
            Self::PauseTenant(_) | Self::ResumeTenant(_) => Self::ResumeTenant(name),
            Self::LimitTenant(..) => Self::LimitTenant(name, TenantLimits::new()),
        }
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for Control {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;

        let kind = match self {
            Self::PauseGroup(_) => "pause_group",
            Self::ResumeGroup(_) => "resume_group",
            Self::PauseTenant(_) => "pause_tenant",
            Self::ResumeTenant(_) => "resume_tenant",
            Self::LimitTenant(..) => "limit_tenant",
        };
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("kind", kind)?;
        map.serialize_entry("name", self.name())?;
        if let Self::LimitTenant(_, limits) = self {
            map.serialize_entry("limits", limits)?;
        }
        map.end()
    }
}

/// The pauses and limits in the map of a [`ControlStore`].
#[must_use]
pub fn decode_controls(entries: &BTreeMap<String, String>) -> Vec<Control> {
    entries.iter().filter_map(|(name, value)| decode(name, value)).collect()
}

/// The pauses and limits that a subscription keeps in a log of controls.
///
/// # Errors
/// Those of the log.
pub async fn controls_in_log(log: Arc<dyn Log>, subscription: &str) -> Result<Vec<Control>, Error> {
    Ok(decode_controls(&ControlLog::new(log, subscription).load().await?))
}

/// Keeps a small map for one subscription: its stored pauses and limits, and the turns that members hand over. The names
/// and values are printable ASCII, and all members must see the same map.
///
/// A backend offers one with [`BackendParts::controls`](crate::BackendParts::controls). The futures of its methods may be
/// dropped at any time.
#[async_trait]
pub trait ControlStore: Send + Sync {
    /// The map, with every change that was stored before the call.
    ///
    /// # Errors
    /// If the store cannot be read.
    async fn load(&self) -> Result<BTreeMap<String, String>, Error>;

    /// Durably sets or removes one entry, and leaves the others alone.
    ///
    /// # Errors
    /// If the store cannot be written. The change may have been stored, and the call can be repeated.
    async fn put(&self, name: &str, value: Option<&str>) -> Result<(), Error>;

    /// Like [`Log::changed`](crate::Log::changed). It may return although the map has not changed.
    ///
    /// # Errors
    /// If the store cannot be reached.
    async fn changed(&self, seen: Version) -> Result<Version, Error>;
}
