//! What producers and consumers share to report to the recorder of the `metrics` crate.

mod distribution;
mod metric;
pub(crate) mod names;

pub(crate) use distribution::Distribution;
pub(crate) use metric::{Labels, Metric, has_recorder};
