//! The ordering modes.

/// Which records must be processed in order.
///
/// Records of one *scope* run one after another, and different scopes run concurrently.
///
/// | Mode | One scope is | Concurrency is limited by |
/// |---|---|---|
/// | [`PerGroup`](Self::PerGroup) | a key in a partition | the active groups |
/// | [`PerPartition`](Self::PerPartition) | a partition | the partitions |
/// | [`Unordered`](Self::Unordered) | a record | the records |
///
/// For a global order, use [`PerPartition`](Self::PerPartition) on a log with one partition.
/// Nothing then runs concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Order {
    /// Records with the same key run in order; different keys run concurrently. The default.
    #[default]
    PerGroup,
    /// All records of a partition run in order, with or without a key. A turn of several records
    /// may mix keys. Any [`Scope`](crate::Scope) of the partition refers to the whole partition.
    PerPartition,
    /// Records run in any order, like keyless records under
    /// [`AbsentKey::Spread`](crate::AbsentKey::Spread). No [`Scope`](crate::Scope) refers to a
    /// single record, so records cannot be held or explained. Releasing any scope of a partition
    /// releases all its blocked records.
    Unordered,
}
