//! The readable log: segment files, their indexes and the watermarks.

pub(crate) mod checkpoint;
pub(crate) mod file;
pub(crate) mod folder;
pub(crate) mod groups;
pub(crate) mod index;
pub(crate) mod lookup;
pub(crate) mod open_files;
pub(crate) mod routes;
pub(crate) mod shutdown;
pub(crate) mod sizes;
pub(crate) mod stream;
pub(crate) mod summary;
pub(crate) mod trims;
pub(crate) mod watermarks;
