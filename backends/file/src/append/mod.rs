//! The write path: assigns offsets, buffers frames and commits them in groups.

pub(crate) mod appender;
pub(crate) mod enlist;
pub(crate) mod layout;
pub(crate) mod pending;
mod placement;
pub(crate) mod producers;
pub(crate) mod queue;
pub(crate) mod refusal;
mod resize;
mod sealed;
pub(crate) mod shared_writer;
mod shutdown;
mod stale_tail;
pub(crate) mod write_group;
pub(crate) mod writer;
