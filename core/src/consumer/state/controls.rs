//! Combines the stored controls with those that the application has set on this member.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::controls::handover::is_handover;
use crate::controls::{Control, decode, encode};
use crate::executor::TenantLimits;
use crate::types::GroupKey;

/// A key or tenant is paused if either source pauses it. A stored limit overrides the member's own.
#[derive(Default)]
pub(crate) struct Controls {
    /// By their stored names.
    stored: BTreeMap<String, Control>,
    /// The stored names that the pauses of this member would have.
    own_pauses: HashSet<String>,
    own_limits: HashMap<GroupKey, TenantLimits>,
    /// The stored entries that this release cannot decode.
    unknown: BTreeMap<String, String>,
}

/// The differences between two loads.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Loaded {
    /// The controls that were added, and the removals of those that are gone.
    pub(crate) changes: Vec<Control>,
    /// New entries that cannot be decoded. They change nothing.
    pub(crate) unknown: Vec<String>,
}

impl Controls {
    pub(super) fn new(own_limits: HashMap<GroupKey, TenantLimits>) -> Self {
        Self { own_limits, ..Self::default() }
    }

    pub(crate) fn stored(&self) -> Vec<Control> {
        self.stored.values().cloned().collect()
    }

    /// Records a call of the application. Returns whether it changes what this member has set.
    pub(super) fn set_own(&mut self, control: &Control) -> bool {
        match (control, encode(control)) {
            (Control::LimitTenant(tenant, _), (_, None)) => {
                self.own_limits.remove(tenant).is_some()
            }
            (Control::LimitTenant(tenant, limits), _) => {
                self.own_limits.insert(tenant.detached(), *limits) != Some(*limits)
            }
            (_, (name, Some(_))) => self.own_pauses.insert(name),
            (_, (name, None)) => self.own_pauses.remove(&name),
        }
    }

    /// Whether a stored control is missing from these entries.
    pub(super) fn lacks_any(&self, entries: &BTreeMap<String, String>) -> bool {
        self.stored.keys().any(|name| !entries.contains_key(name))
    }

    pub(super) fn load(&mut self, entries: &BTreeMap<String, String>) -> Loaded {
        let gone = self.stored.iter().filter(|(name, _)| !entries.contains_key(*name));
        let mut changes: Vec<_> = gone.map(|(_, control)| control.removal()).collect();
        self.stored.retain(|name, _| entries.contains_key(name));
        let (mut unknown, reported) = (Vec::new(), std::mem::take(&mut self.unknown));
        for (name, value) in entries.iter().filter(|(name, _)| !is_handover(name)) {
            let Some(control) = decode(name, value) else {
                if reported.get(name) != Some(value) {
                    unknown.push(format!("{name}: {value}"));
                }
                self.unknown.insert(name.clone(), value.clone());
                continue;
            };
            if self.stored.get(name) != Some(&control) {
                self.stored.insert(name.clone(), control.clone());
                changes.push(control);
            }
        }
        Loaded { changes, unknown }
    }

    /// What now applies to the key or tenant that `changed` concerns.
    pub(super) fn in_force(&self, changed: &Control) -> Control {
        let (name, subject) = (encode(changed).0, changed.name().clone());
        let stored = self.stored.get(&name);
        let is_paused = stored.is_some() || self.own_pauses.contains(&name);
        match changed {
            Control::LimitTenant(..) => {
                let own = self.own_limits.get(&subject).copied().unwrap_or_default();
                match stored {
                    Some(Control::LimitTenant(_, it)) => Control::LimitTenant(subject, it.or(own)),
                    _ => Control::LimitTenant(subject, own),
                }
            }
            _ if !is_paused => changed.removal(),
            Control::PauseGroup(_) | Control::ResumeGroup(_) => Control::PauseGroup(subject),
            Control::PauseTenant(_) | Control::ResumeTenant(_) => Control::PauseTenant(subject),
        }
    }
}
