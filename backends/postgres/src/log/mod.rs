//! Reads and writes one log.

pub(crate) mod background;
mod columns;
pub(crate) mod read;
mod router;
mod schedule;
mod shared;
mod stage;
mod watcher;
mod writer;

pub(crate) use self::columns::bind as bind_records;
pub(crate) use self::router::Sha256Router;
pub(crate) use self::shared::Shared;
pub(crate) use self::stage::stage;
pub(crate) use self::writer::Writer;
