//! The values that a consumer reports.

mod summary;
mod warning;

pub use summary::Summary;
pub use warning::Warning;
