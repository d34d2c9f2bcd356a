//! A value that exists once for the whole consumer, and once for a tenant.

/// Without tenants, `tenant` is unused or repeats `consumer`.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::consumer::state) struct Pair<T> {
    pub(super) consumer: T,
    pub(super) tenant: T,
}

/// Selects a value of a [`Pair`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    Consumer,
    Tenant,
}

impl<T> Pair<T> {
    pub(super) const fn at(&mut self, level: Level) -> &mut T {
        match level {
            Level::Consumer => &mut self.consumer,
            Level::Tenant => &mut self.tenant,
        }
    }
}
