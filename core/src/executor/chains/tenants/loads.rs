//! Makes a tenant wait for the payloads of the chains that it has chosen to start. Each load counts as a turn.
//!
//! Otherwise a tenant that may start one turn would reload all its ready chains, which would then be evicted again.

use super::{Tenant, Tenants};

impl Tenant {
    /// It loads one payload at a time, and one more for each success in a row. With only one, a healthy tenant would
    /// lose the free workers to hung tenants during each read.
    pub(super) fn awaits_enough_loads(&self) -> bool {
        let is_paced = || self.circuit.is_open() || self.share.limits().turns_per_second.is_some();
        !self.awaited.is_empty()
            && self.loaded.is_empty()
            && (is_paced() || self.awaited.len() > self.successes.into())
    }
}

impl Tenants {
    /// The chain that was just taken out has no payload. `was_queued`: it lost that while it waited for its tenant.
    pub(in super::super) fn load_began(&mut self, chain: u32, was_queued: bool) {
        let id = self.of(chain);
        let tenant = &mut self.all[id as usize];
        if was_queued || tenant.circuit.is_open() {
            tenant.awaited.push(chain);
            tenant.loaded.clear();
            self.count_shared_probe(id);
            self.update(id);
        }
    }

    pub(in super::super) fn load_ended(&mut self, chain: u32) {
        if self.awaits(chain) {
            let id = self.of(chain);
            let tenant = &mut self.all[id as usize];
            tenant.awaited.retain(|it| *it != chain);
            tenant.loaded.push(chain);
            self.update(id);
        }
    }

    /// Whether the chain's tenant is likely to use payloads that it has not asked for yet.
    pub(in super::super) fn reads_ahead(&self, chain: u32) -> bool {
        let id = self.of(chain);
        self.all[id as usize].successes > 0 && !self.is_stopped(id)
    }

    pub(in super::super) fn awaits(&self, chain: u32) -> bool {
        self.all[self.of(chain) as usize].awaited.contains(&chain)
    }
}
