//! Applies the pauses of keys and tenants, and the limits of single tenants, from both of their sources.

use std::collections::BTreeMap;
use std::time::Instant;

use super::State;
use crate::consumer::report::Warning;
use crate::consumer::state::admission::PauseTarget;
use crate::consumer::state::controls::Loaded;
use crate::consumer::state::effects::Effects;
use crate::controls::Control;

impl State {
    /// Applies a call of the application. Returns whether it changes what this member has set.
    pub(crate) fn set_own_control(
        &mut self,
        control: &Control,
        now: Instant,
        effects: &mut Effects,
    ) -> bool {
        let changed = self.controls.set_own(control);
        self.enforce(control, now, effects);
        changed
    }

    /// Whether these entries remove a stored control.
    pub(crate) fn resumes_with(&self, entries: &BTreeMap<String, String>) -> bool {
        self.controls.lacks_any(entries)
    }

    /// Replaces the stored controls.
    pub(crate) fn load_controls(
        &mut self,
        entries: &BTreeMap<String, String>,
        now: Instant,
        effects: &mut Effects,
    ) -> Loaded {
        let loaded = self.controls.load(entries);
        for control in &loaded.changes {
            self.enforce(control, now, effects);
        }
        loaded
    }

    /// `None` if the consumer has no store for them.
    pub(crate) fn stored_controls(&self) -> Option<Vec<Control>> {
        self.config.options.controls.is_some().then(|| self.controls.stored())
    }

    fn enforce(&mut self, changed: &Control, now: Instant, effects: &mut Effects) {
        let control = self.controls.in_force(changed);
        let paused = matches!(control, Control::PauseGroup(_) | Control::PauseTenant(_));
        let delays_end = paused && self.config.options.until_end;
        match control {
            Control::PauseGroup(key) | Control::ResumeGroup(key) => {
                if self.set_paused(&PauseTarget::Group(key.clone()), paused, now, effects)
                    && delays_end
                {
                    effects.warnings.push(Warning::EndWaits { group: Some(key), tenant: None });
                }
            }
            Control::PauseTenant(tenant) | Control::ResumeTenant(tenant) => {
                if self.set_tenant_paused(&tenant, paused, now, effects) && delays_end {
                    effects.warnings.push(Warning::EndWaits { group: None, tenant: Some(tenant) });
                }
            }
            Control::LimitTenant(tenant, limits) => {
                self.set_tenant_limits(Some(&tenant), limits, effects);
            }
        }
    }
}
