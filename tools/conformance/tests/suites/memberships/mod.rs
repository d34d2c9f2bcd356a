//! The membership suite passes on the local membership and on leases, and fails on memberships that are wrong.

mod coordinator;
mod leases;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::executor::block_on;
use procession_conformance::{LogSetup, MembershipFactory, membership, membership_suite};
use procession_core::{
    BoxFuture, ConsumerBuilder, Drain, Error, Event, Inlet, LeaseMembership, LocalMembership, Log,
    Membership, Offset, OutOfRange, Partition, PartitionId, Seat, Subscription,
};
use procession_memory::MemoryLog;

use self::coordinator::MemoryCoordinator;

/// Memory logs whose members share one membership.
struct Members(Arc<dyn Membership>, Mutex<Vec<MemoryLog>>);

impl Members {
    fn of(membership: impl Membership + 'static) -> Self {
        Self(Arc::new(membership), Mutex::default())
    }

    fn find(&self, log: &Arc<dyn Log>) -> MemoryLog {
        self.1.lock().unwrap().iter().find(|it| it.info().uuid == log.info().uuid).unwrap().clone()
    }
}

impl MembershipFactory for Members {
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
        let log = MemoryLog::new(setup.partitions);
        self.1.lock().unwrap().push(log.clone());
        Box::pin(async { Ok(Arc::new(log) as Arc<dyn Log>) })
    }

    fn subscribe<'a>(
        &'a self,
        log: &'a Arc<dyn Log>,
        subscription: &'a str,
    ) -> BoxFuture<'a, Result<ConsumerBuilder, Error>> {
        Box::pin(async move {
            Ok(self.find(log).subscribe(subscription).membership(Arc::clone(&self.0)))
        })
    }

    fn trim<'a>(
        &'a self,
        log: &'a Arc<dyn Log>,
        partition: Partition,
        offset: Offset,
    ) -> Option<BoxFuture<'a, Result<(), Error>>> {
        Some(Box::pin(async move { self.find(log).trim(partition, offset) }))
    }
}

mod local {
    use super::*;
    membership_suite!(Members::of(LocalMembership::new()));
}

mod leased {
    use super::*;
    membership_suite!(Members::of(LeaseMembership::new(MemoryCoordinator::default())));
}

#[derive(Clone, Copy, Debug)]
enum Bug {
    IgnoresTheName,
    IgnoresOtherLogs,
    IgnoresMemberNames,
    AlwaysSkips,
    DoesNotDrain,
    AssignsToEveryone,
}

struct Broken(LocalMembership, Bug);

#[async_trait]
impl Membership for Broken {
    async fn join(
        &self,
        subscription: &Subscription,
        mut inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        let (mut subscription, mut inner) = (subscription.clone(), self.0.clone());
        match self.1 {
            Bug::IgnoresTheName => subscription.name = "all".into(),
            Bug::IgnoresOtherLogs => subscription.logs.truncate(1),
            Bug::IgnoresMemberNames => subscription.member = "member".into(),
            Bug::AlwaysSkips => subscription.out_of_range = OutOfRange::Earliest,
            Bug::DoesNotDrain => inlet = Arc::new(Undrained(inlet)),
            Bug::AssignsToEveryone => inner = LocalMembership::new(),
        }
        inner.join(&subscription, inlet).await
    }
}

struct Undrained(Arc<dyn Inlet>);

impl Inlet for Undrained {
    fn event(&self, event: Event) {
        self.0.event(event);
    }

    fn revoking(&self, _: &[PartitionId], _: Duration) -> Drain {
        Drain::empty()
    }

    fn settle(&self, partitions: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>> {
        self.0.settle(partitions)
    }

    fn is_over(&self) -> bool {
        self.0.is_over()
    }
}

macro_rules! proofs {
    ($($check:ident: $bug:ident;)*) => {$(
        #[test]
        fn $check() {
            procession_conformance::set_patience(Duration::from_secs(2));
            let factory = Members::of(Broken(LocalMembership::new(), Bug::$bug));
            let check = AssertUnwindSafe(|| block_on(membership::$check(&factory)));
            assert!(catch_unwind(check).is_err(), "the check lets {:?} pass", Bug::$bug);
        }
    )*};
}

proofs! {
    every_subscription_gets_every_record_once_and_in_order: IgnoresTheName;
    members_share_the_partitions_of_several_logs: IgnoresOtherLogs;
    members_list_each_other: IgnoresMemberNames;
    a_handoff_waits_for_running_turns_and_repeats_nothing: DoesNotDrain;
    added_partitions_are_assigned: AssignsToEveryone;
    deleted_records_stop_a_member_unless_it_skips_them: AlwaysSkips;
}
