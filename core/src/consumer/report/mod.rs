//! The values that a consumer reports.

mod claim_end;
mod fields;
mod seek;
mod status;
mod summary;
mod warning;
mod warning_text;

pub use claim_end::ClaimEnd;
pub(crate) use fields::WarningFields;
pub use seek::{NotMoved, PartitionMove, SeekReport};
pub use status::{
    GroupCondition, GroupCounts, GroupStatus, HeadRecord, Health, HealthProblem, PartitionStatus,
    Status, Usage,
};
pub use status::{LeaseStatus, WorkerStatus};
pub use summary::Summary;
pub use warning::Warning;
