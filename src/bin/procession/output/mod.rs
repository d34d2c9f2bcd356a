//! Formats results as tables, sentences or JSON.

pub(crate) mod json;
pub(crate) mod names;
pub(crate) mod phrases;
pub(crate) mod table;
