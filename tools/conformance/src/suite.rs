//! The macros: one named `#[test]` per check.

/// Generates a `#[test]` for every check in [`log`](crate::log), in a module `log_suite`.
///
/// Takes a [`LogFactory`](crate::LogFactory) expression, which is evaluated once per check. To test
/// several factories, put each call in its own module.
///
/// If the backend needs a server, write `#[ignore = "reason"]` before the expression. Every test then
/// has that attribute.
///
/// ```no_run
/// # use std::sync::Arc;
/// # use procession_conformance::{LogFactory, LogSetup};
/// # use procession_core::{BoxFuture, Error, Log};
/// # use procession_memory::MemoryLog;
/// struct MyLogs;
///
/// impl LogFactory for MyLogs {
///     fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
///         Box::pin(async move {
///             let log = MemoryLog::builder().partitions(setup.partitions);
///             Ok(Arc::new(log.record_bytes_max(setup.record_bytes_max).build()?) as Arc<dyn Log>)
///         })
///     }
///     fn reopen(&self, _: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>> {
///         None // declared: it cannot be reopened
///     }
///     fn trim(
///         &self, _: &Arc<dyn Log>, _: procession_core::Partition, _: procession_core::Offset,
///     ) -> Option<BoxFuture<'_, Result<(), Error>>> {
///         None // declared: it cannot be trimmed on demand
///     }
/// }
///
/// procession_conformance::log_suite!(MyLogs);
/// # fn main() {}
/// ```
///
/// # On a runtime
/// If the backend needs a runtime, as a sqlx pool needs tokio, pass a function that runs a future on it:
///
/// ```text
/// static TOKIO: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());
///
/// log_suite!(MyLogs::connect().await, block_on = |check| TOKIO.block_on(check));
/// ```
///
/// The factory expression then runs on that runtime, and may use `.await`. A check may call the function from several
/// threads at once, so it must use the same runtime each time.
#[macro_export]
macro_rules! log_suite {
    (#[ignore = $reason:literal] $factory:expr $(, block_on = $block_on:expr)? $(,)?) => {
        $crate::log_suite!(@each ignore = $reason, $factory $(, $block_on)?);
    };
    (@each $attribute:meta, $factory:expr $(, $block_on:expr)?) => {
        $crate::__async_suite! { $attribute, log_suite, log, $factory, [$($block_on)?];
            appends_in_call_order_however_futures_are_polled
            a_batch_keeps_its_order_and_its_partitions
            receipts_name_the_place_and_the_level
            reads_back_every_part_of_a_record
            reads_only_what_was_asked_for
            read_respects_its_budget_but_always_gives_one_record
            next_leads_to_the_end_across_gaps
            reading_at_the_end_is_empty_and_beyond_it_is_not_yet_written
            ends_answer_earliest_end_and_time
            changed_never_loses_a_wake_up
            an_unknown_partition_is_refused
            an_oversize_record_comes_back
            sequences_count_each_group_without_gaps
            dropping_an_append_cancels_nothing
            log_time_never_falls
            survives_a_reopen
            a_permit_comes_home_whatever_became_of_its_batch
            a_stamped_batch_is_absorbed_or_refused
            reading_below_the_earliest_is_trimmed
        }
    };
    ($factory:expr $(, block_on = $block_on:expr)? $(,)?) => {
        $crate::log_suite!(@each cfg(test), $factory $(, $block_on)?);
    };
}

/// Generates a `#[test]` for every check in [`store`](crate::store), in a module `store_suite`.
///
/// Takes a [`StoreFactory`](crate::StoreFactory) expression, which is evaluated once per
/// check: `procession_conformance::store_suite!(MyStores);`
///
/// Accepts `#[ignore = "reason"]` before the expression and `block_on = …` after it, like [`log_suite!`](crate::log_suite).
#[macro_export]
macro_rules! store_suite {
    (#[ignore = $reason:literal] $factory:expr $(, block_on = $block_on:expr)? $(,)?) => {
        $crate::store_suite!(@each ignore = $reason, $factory $(, $block_on)?);
    };
    (@each $attribute:meta, $factory:expr $(, $block_on:expr)?) => {
        $crate::__async_suite! { $attribute, store_suite, store, $factory, [$($block_on)?];
            a_new_key_needs_a_start
            the_start_of_a_new_key_is_kept
            every_claim_raises_the_epoch
            a_claim_returns_what_was_committed
            a_read_returns_what_was_committed_and_claims_nothing
            an_older_epoch_is_fenced
            a_commit_without_a_claim_is_refused
            commits_of_a_batch_are_answered_one_by_one
            keys_are_independent
            lists_every_key_once
            lists_the_keys_of_one_subscription
            a_forgotten_key_is_new_again_but_never_reuses_an_epoch
            concurrent_claims_get_different_epochs
            survives_a_reopen
            no_epoch_is_above_the_last_one
        }
    };
    ($factory:expr $(, block_on = $block_on:expr)? $(,)?) => {
        $crate::store_suite!(@each cfg(test), $factory $(, $block_on)?);
    };
}

/// Generates a `#[test]` for every check in [`membership`](crate::membership), in a module `membership_suite`.
///
/// Takes a [`MembershipFactory`](crate::MembershipFactory) expression, which is evaluated once per check:
/// `procession_conformance::membership_suite!(MyMembers::default());`
///
/// Accepts `#[ignore = "reason"]` before the expression and `block_on = …` after it, like [`log_suite!`](crate::log_suite).
#[macro_export]
macro_rules! membership_suite {
    (#[ignore = $reason:literal] $factory:expr $(, block_on = $block_on:expr)? $(,)?) => {
        $crate::membership_suite!(@each ignore = $reason, $factory $(, $block_on)?);
    };
    (@each $attribute:meta, $factory:expr $(, $block_on:expr)?) => {
        $crate::__async_suite! { $attribute, membership_suite, membership, $factory, [$($block_on)?];
            every_subscription_gets_every_record_once_and_in_order
            members_share_the_partitions_of_several_logs
            members_list_each_other
            a_handoff_waits_for_running_turns_and_repeats_nothing
            the_partitions_of_a_dropped_member_move
            added_partitions_are_assigned
            members_under_until_end_leave_no_record_unfinished
            deleted_records_stop_a_member_unless_it_skips_them
        }
    };
    ($factory:expr $(, block_on = $block_on:expr)? $(,)?) => {
        $crate::membership_suite!(@each cfg(test), $factory $(, $block_on)?);
    };
}

/// Generates a `#[test]` for every check in [`executor`](crate::executor), in `executor_suite`.
///
/// Takes a closure from an [`ExecutorSetup`](crate::ExecutorSetup) to an executor, or to a
/// [`Subject`](crate::Subject) if it lacks a capability. The closure is evaluated once per check, and
/// called once per executor that the check needs.
///
/// ```no_run
/// use procession_core::{Chains, ChainsOptions};
///
/// procession_conformance::executor_suite!(|setup| {
///     Chains::new(ChainsOptions::new().budget(setup.budget).seed((setup.seed, !setup.seed)))
/// });
/// # fn main() {}
/// ```
#[macro_export]
macro_rules! executor_suite {
    ($factory:expr $(,)?) => {
        $crate::__executor_suite! { $factory;
            runs_one_group_in_order_and_never_two_turns_at_once
            runs_groups_side_by_side
            equal_keys_in_two_partitions_are_two_scopes
            a_retry_waits_its_time_and_nothing_overtakes_it
            a_back_off_delays_only_its_group
            an_uncounted_retry_is_not_an_attempt
            a_held_group_starts_no_turn_until_it_is_let_go
            progress_never_passes_an_unfinished_record
            progress_is_none_until_something_new_is_finished
            finished_records_are_not_run_again
            stale_claims_are_ignored
            a_drain_starts_nothing_and_reports_when_it_is_done
            a_fence_forgets_the_claim_and_its_late_verdicts_change_nothing
            a_returning_partition_waits_for_the_old_turn_of_each_group
            a_stale_turn_id_is_ignored
            the_window_bounds_what_is_held
            a_group_over_its_share_is_loaded_again_in_order
            a_record_that_is_gone_is_passed_over
            a_turn_of_several_records_is_consecutive_and_of_one_scope
            a_partial_verdict_keeps_the_rest_in_order
            progress_never_outgrows_its_limit
            a_claim_says_that_its_progress_is_full
            a_record_that_is_to_be_moved_comes_once_as_a_divert_and_its_group_goes_on
            a_record_that_is_to_be_moved_runs_again_only_under_another_claim
            agrees_with_the_model
            explain_names_the_head_and_its_state
        }
    };
}

/// Generates a `#[test]` for every check in [`router`](crate::router), in a module `router_suite`.
///
/// Takes a [`Router`](procession_core::Router) expression, which is evaluated several times.
///
/// ```no_run
/// procession_conformance::router_suite!(procession_core::SipRouter::new(7));
/// # fn main() {}
/// ```
#[macro_export]
macro_rules! router_suite {
    (@each $router:expr; $($name:ident)*) => {
        mod router_suite {
            #[allow(unused_imports, reason = "the router may be named by a full path")]
            use super::*;

            $(
                #[test]
                fn $name() {
                    $crate::router::$name(|| $router);
                }
            )*
        }
    };
    ($router:expr $(,)?) => {
        $crate::router_suite! { @each $router;
            every_key_has_a_partition_below_the_count
            a_key_always_gets_the_same_partition
            the_id_is_stable_and_can_be_stored
        }
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __executor_suite {
    ($factory:expr; $($name:ident)*) => {
        mod executor_suite {
            #[allow(unused_imports, reason = "the factory may be named by a full path")]
            use super::*;

            $(
                #[test]
                fn $name() {
                    $crate::executor::run($crate::executor::$name, $factory);
                }
            )*
        }
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __async_suite {
    (@run $check:path, $factory:expr, []) => {
        $crate::__private::block_on($check(&$factory))
    };
    (@run $check:path, $factory:expr, [$block_on:expr]) => {
        $crate::__private::run_on($block_on, async { $check(&$factory).await })
    };
    ($attribute:meta, $module:ident, $checks:ident, $factory:expr, $block_on:tt; $($name:ident)*) => {
        mod $module {
            #[allow(unused_imports, reason = "the factory may be named by a full path")]
            use super::*;

            $(
                #[test]
                #[$attribute]
                fn $name() {
                    $crate::__async_suite!(@run $crate::$checks::$name, $factory, $block_on);
                }
            )*
        }
    };
}
