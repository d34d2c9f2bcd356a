//! The JSON API. Its field names are stable.

pub(crate) mod actions;
mod letters;
mod params;
pub(crate) mod reads;
pub(crate) mod seek;
