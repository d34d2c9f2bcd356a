//! The JSON API. Its field names are stable.

pub(crate) mod actions;
mod letters;
pub(crate) mod outbox;
pub(crate) mod reads;
pub(crate) mod seek;
