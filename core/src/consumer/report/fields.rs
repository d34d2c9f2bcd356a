//! The structured fields that a warning is logged with.

use super::warning::Warning;
use crate::types::{GroupKey, Offset};

/// The values that log queries filter on. The message has the rest.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct WarningFields<'a> {
    /// The variant's name in snake case.
    pub(crate) kind: &'static str,
    pub(crate) group: Option<&'a GroupKey>,
    pub(crate) tenant: Option<&'a GroupKey>,
    pub(crate) offset: Option<Offset>,
    pub(crate) attempts: Option<u32>,
}

impl Warning {
    /// The affected key, if any.
    #[must_use]
    pub fn group(&self) -> Option<&GroupKey> {
        WarningFields::of(self).group
    }

    /// The affected tenant, if any.
    #[must_use]
    pub fn tenant(&self) -> Option<&GroupKey> {
        WarningFields::of(self).tenant
    }
}

impl<'a> WarningFields<'a> {
    pub(crate) fn of(warning: &'a Warning) -> Self {
        let plain = |kind| Self { kind, ..Self::default() };
        let of_group = |kind, group| Self { group, ..plain(kind) };
        let at = |kind, offset: &Offset| Self { offset: Some(*offset), ..plain(kind) };
        let of_record = |kind, group: &'a Option<GroupKey>, offset| Self {
            group: group.as_ref(),
            ..at(kind, offset)
        };
        match warning {
            Warning::KeepsFailing { group, offset, attempts, .. } => {
                Self { attempts: Some(*attempts), ..of_record("keeps_failing", group, offset) }
            }
            Warning::Failed { group, offset, .. } => of_record("failed", group, offset),
            Warning::TurnSlow { group, offset, .. } => of_record("turn_slow", group, offset),
            Warning::DrainSlow { .. } => plain("drain_slow"),
            Warning::DrainExpired { .. } => plain("drain_expired"),
            Warning::PartitionLost { .. } => plain("partition_lost"),
            Warning::TurnsCancelled { .. } => plain("turns_cancelled"),
            Warning::TurnStuck { group, offset, .. } => of_record("turn_stuck", group, offset),
            Warning::LeaseLost { group, offset, .. } => of_record("lease_lost", group, offset),
            Warning::ReplaySkipped { offset, .. } => at("replay_skipped", offset),
            Warning::DeliveryDropped { group, offset, .. } => {
                of_record("delivery_dropped", group, offset)
            }
            Warning::PartitionWaits { group, offset, .. } => {
                of_record("partition_waits", group, offset)
            }
            Warning::EndWaits { group, tenant } => {
                Self { tenant: tenant.as_ref(), ..of_group("end_waits", group.as_ref()) }
            }
            Warning::ConsumerDropped { .. } => plain("consumer_dropped"),
            Warning::StreamNotPolled { .. } => plain("stream_not_polled"),
            Warning::HandlerBlocks { .. } => plain("handler_blocks"),
            Warning::BulkFailed { .. } => plain("bulk_failed"),
            Warning::BulkLimited { .. } => plain("bulk_limited"),
            Warning::NoWorkers => plain("no_workers"),
            Warning::GroupParked { group, offset, .. } => of_record("group_parked", group, offset),
            Warning::GroupIsolated { group, offset, .. } => {
                of_record("group_isolated", group, offset)
            }
            Warning::RetentionNear { group, offset, .. } => {
                of_record("retention_near", group, offset)
            }
            Warning::GroupDominates { group, .. } => of_group("group_dominates", Some(group)),
            Warning::GroupSplit { group, .. } => of_group("group_split", Some(group)),
            Warning::GroupHot { group, .. } => of_group("group_hot", group.as_ref()),
            Warning::GroupRejoined { group, .. } => of_group("group_rejoined", group.as_ref()),
            Warning::IsolationDiscarded { next, .. } => at("isolation_discarded", next),
            Warning::BacklogSkipped { from, .. } => at("backlog_skipped", from),
            Warning::Skipped { from, .. } => at("skipped", from),
            Warning::ProgressGrows { next, .. } => at("progress_grows", next),
            Warning::DeadLettersRetired { first, .. } => at("dead_letters_retired", first),
            Warning::DeadLettersRestored { .. } => plain("dead_letters_restored"),
            Warning::ParkedKeysPassed { first, .. } => at("parked_keys_passed", first),
            Warning::SourceReplaced { .. } => plain("source_replaced"),
            Warning::StartIgnored { from, .. } => at("start_ignored", from),
            Warning::KeysNearlyUnique { .. } => plain("keys_nearly_unique"),
            Warning::Overloaded { .. } => plain("overloaded"),
            Warning::KeepsWaiting { tenant, .. } => {
                Self { tenant: tenant.as_ref(), ..plain("keeps_waiting") }
            }
            Warning::CircuitOpened { tenant, .. } => {
                Self { tenant: tenant.as_ref(), ..plain("circuit_opened") }
            }
            Warning::TenantIsolated { tenant, offset, .. } => {
                Self { tenant: Some(tenant), ..at("tenant_isolated", offset) }
            }
            Warning::TenantRejoined { tenant, .. } => {
                Self { tenant: Some(tenant), ..plain("tenant_rejoined") }
            }
            Warning::IsolationFull { .. } => plain("isolation_full"),
            Warning::CatchUpWaits { .. } => plain("catch_up_waits"),
            Warning::ClaimWaits { .. } => plain("claim_waits"),
            Warning::StartWaits { .. } => plain("start_waits"),
            Warning::ControlsUnread { .. } => plain("controls_unread"),
            Warning::MemberWaits { .. } => plain("member_waits"),
            Warning::LogRemoved { .. } => plain("log_removed"),
            Warning::PartitionsChanged { .. } => plain("partitions_changed"),
            Warning::BarrierWaits { group, offset, .. } => {
                of_record("barrier_waits", group, offset)
            }
            Warning::BarrierUnavailable { .. } => plain("barrier_unavailable"),
            Warning::PartitionsUnread { .. } => plain("partitions_unread"),
            Warning::NothingAssigned => plain("nothing_assigned"),
            Warning::CommitFailed { .. } => plain("commit_failed"),
            Warning::CrashLoop { .. } => plain("crash_loop"),
            Warning::OutputsDiscarded { .. } => plain("outputs_discarded"),
            Warning::ProgressFull { .. } => plain("progress_full"),
            Warning::HeldBack { .. } => plain("held_back"),
            Warning::LettersRefused { .. } => plain("letters_refused"),
            Warning::SourceCompacted { .. } => plain("source_compacted"),
            Warning::OffsetsRestored { .. } => plain("offsets_restored"),
            Warning::OverflowRetention { .. } => plain("overflow_retention"),
            Warning::DeadLetterIndexLarge { .. } => plain("dead_letter_index_large"),
            Warning::ForeignCommits { .. } => plain("foreign_commits"),
            Warning::ParkRetentionNear { group, .. } => {
                of_group("park_retention_near", group.as_ref())
            }
            Warning::DeadLettersLost { .. } => plain("dead_letters_lost"),
        }
    }
}
