//! The place of the socket on operating systems without one. Nothing is bound, so nothing is served.

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

#[derive(Debug)]
pub(crate) enum Listener {}

pub(crate) const fn bind(_: &Path) -> Option<Arc<Listener>> {
    None
}

pub(crate) const fn living_member(_: &Path) -> Option<(u32, String)> {
    None
}

pub(crate) struct Service;

impl Service {
    pub(crate) fn new<A, B, C, D, E>(_: A, _: B, _: C, _: D, _: E) -> Self {
        Self
    }
}

pub(crate) enum Server {}

impl Server {
    pub(crate) fn start<G>(
        listener: Arc<Listener>,
        _: Service,
        _: G,
    ) -> Option<(Self, JoinHandle<()>)> {
        match *listener {}
    }

    pub(crate) const fn stop(&self) {
        match *self {}
    }
}
