//! Makes a tenant wait for the payload of the chain that it has chosen to start.
//!
//! Otherwise a tenant that may start one turn would reload all its ready chains, which would then be evicted again.

use super::Tenants;

impl Tenants {
    /// The chain that was just taken out has no payload. `was_queued`: it lost that while it waited for its tenant.
    pub(in super::super) fn load_began(&mut self, chain: u32, was_queued: bool) {
        let id = self.of(chain);
        let tenant = &mut self.all[id as usize];
        if was_queued || tenant.circuit.is_open() {
            tenant.awaited = Some(chain);
            self.count_shared_probe(id);
            self.update(id);
        }
    }

    pub(in super::super) fn load_ended(&mut self, chain: u32) {
        if self.awaits(chain) {
            let id = self.of(chain);
            let tenant = &mut self.all[id as usize];
            tenant.loaded = tenant.awaited.take();
            self.update(id);
        }
    }

    pub(in super::super) fn awaits(&self, chain: u32) -> bool {
        self.all[self.of(chain) as usize].awaited == Some(chain)
    }
}
