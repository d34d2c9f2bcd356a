//! The leases of the members that joined through the socket.
//!
//! A member keeps its partitions until it releases them, leaves, exits, or lets its lease end. Neither a lost
//! connection nor a new primary changes that.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, Key, LocalMembership, LogInfo, PartitionId};

use super::lease_file;
use super::proxy::Proxy;
use crate::socket::presence::ClientId;
use crate::socket::protocol::{Holder, LEASE_RANGE, MemberId, Response};

/// How often the lock file of a member without a connection is checked.
const PROBE_EVERY: Duration = Duration::from_millis(20);
/// A wake-up that is later than this means that this process was paused.
const LATE: Duration = Duration::from_millis(50);

/// Identifies a connection.
pub(super) type SessionId = u64;

pub(super) struct Leases {
    folder: PathBuf,
    info: Arc<LogInfo>,
    membership: LocalMembership,
    server: Waker,
    members: BTreeMap<MemberId, Member>,
    /// When [`advance`](Self::advance) is due.
    deadline: Option<Instant>,
    is_file_missing: bool,
}

struct Member {
    /// As in the lease file.
    holder: Holder,
    proxy: Proxy,
    ends_at: Instant,
    session: Option<SessionId>,
}

impl Leases {
    /// Restores the members of the previous primary. Each gets a whole lease, which outlasts any that it was granted.
    pub(super) fn restore(
        folder: PathBuf,
        info: Arc<LogInfo>,
        membership: LocalMembership,
        server: Waker,
        now: Instant,
    ) -> Self {
        let (holders, members, deadline) = (lease_file::read(&folder), BTreeMap::new(), Some(now));
        let mut this =
            Self { folder, info, membership, server, members, deadline, is_file_missing: false };
        for holder in holders {
            if !holder.id.0.is_gone(&this.folder) {
                this.members.insert(holder.id, this.join(holder, now));
            }
        }
        this.save();
        this
    }

    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Renews a lease, or starts one for a member without partitions.
    pub(super) fn renew(
        &mut self,
        mut holder: Holder,
        has_resigned: bool,
        session: SessionId,
        now: Instant,
    ) -> Response {
        let (mut member, is_new) = match self.members.remove(&holder.id) {
            Some(member) => (member, false),
            None if holder.partitions.is_empty() => (self.join(holder.clone(), now), true),
            None => return Response::Failed { error: self.ended(ErrorKind::Fenced) },
        };
        member.proxy.poll(&mut Context::from_waker(&self.server));
        if has_resigned {
            member.proxy.resign();
        }
        let (partitions, is_idle) = member.proxy.renew(&holder);
        (holder.partitions, holder.lease) = (member.proxy.held(), member.holder.lease);
        let has_changed = is_new || holder != member.holder;
        (member.ends_at, member.session, member.holder) =
            (now + holder.lease, Some(session), holder);
        self.members.insert(member.holder.id, member);
        // Before the member learns of a partition, so that the next primary knows its owner.
        if has_changed || self.is_file_missing {
            self.save();
        }
        Response::Granted { partitions, is_idle }
    }

    pub(super) fn leave(&mut self, member: MemberId) {
        if self.members.remove(&member).is_some() {
            self.save();
        }
    }

    /// Fails unless a member of `client` holds the partition of `key`.
    pub(super) fn check(&self, client: ClientId, key: &Key) -> Result<(), Error> {
        let holds = |Member { holder, .. }: &Member| {
            let uuid = |id: &PartitionId| Some(holder.logs.get(id.log.get() as usize)?.0);
            let is_key =
                |id: &PartitionId| id.partition == key.partition && uuid(id) == Some(key.log);
            *holder.subscription == *key.subscription && holder.partitions.iter().any(is_key)
        };
        let mut members = self.members.range((client, 0)..=(client, u64::MAX));
        // Transient: the consumer retries until its next renewal tells it that it has lost the partition.
        members
            .any(|(_, it)| holds(it))
            .then_some(())
            .ok_or_else(|| self.ended(ErrorKind::Unavailable))
    }

    /// Each member, with the rest of its lease.
    pub(super) fn list(&self, now: Instant) -> Vec<(Holder, Duration)> {
        let describe = |it: &Member| (it.holder.clone(), it.ends_at.saturating_duration_since(now));
        self.members.values().map(describe).collect()
    }

    pub(super) fn disconnected(&mut self, session: SessionId) {
        self.members
            .values_mut()
            .for_each(|member| _ = member.session.take_if(|it| *it == session));
    }

    /// Ends leases and continues handoffs. Returns the connections whose members should renew now.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, now: Instant) -> Vec<SessionId> {
        // No lease could be renewed while this process was paused.
        let late = self.deadline.map(|deadline| now.saturating_duration_since(deadline));
        let paused = late.filter(|late| *late > LATE).unwrap_or_default();
        let before = self.members.len();
        self.members.retain(|(client, _), member| {
            member.ends_at = (member.ends_at + paused).min(now + member.holder.lease);
            let Holder { process, subscription, lease, .. } = &member.holder;
            if member.session.is_none() && client.is_gone(&self.folder) {
                return false;
            }
            if now >= member.ends_at {
                tracing::warn!(
                    log = self.info.name,
                    subscription,
                    "the member in process {process} has not renewed its lease for {lease:?}; its partitions move \
                     to other members"
                );
            }
            now < member.ends_at
        });
        if self.members.len() < before {
            self.save();
        }
        // A member without a connection may be stopped, so it takes no partitions that a later member could have.
        let connected = self.members.values_mut().filter(|member| member.session.is_some());
        connected.for_each(|member| member.proxy.poll(cx));
        let due = |member: &Member| {
            let every =
                if member.session.is_some() { member.holder.lease / 4 } else { PROBE_EVERY };
            member.ends_at.min(now + every)
        };
        self.deadline = self.members.values().map(due).min();
        self.members
            .values()
            .filter(|it| it.proxy.take_news())
            .filter_map(|it| it.session)
            .collect()
    }

    fn join(&self, mut holder: Holder, now: Instant) -> Member {
        holder.lease = holder.lease.min(*LEASE_RANGE.end());
        let proxy = Proxy::join(&self.membership, &holder, &self.info, &self.server);
        Member { ends_at: now + holder.lease, holder, proxy, session: None }
    }

    fn save(&mut self) {
        let holders = self.members.values().map(|member| member.holder.clone()).collect();
        let written = lease_file::write(&self.folder, holders);
        if let (Err(e), false) = (&written, self.is_file_missing) {
            tracing::warn!(
                log = self.info.name,
                "cannot write the file \".leases\" ({e}); until that succeeds, a takeover moves partitions without \
                 a drain"
            );
        }
        self.is_file_missing = written.is_err();
    }

    fn ended(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("use a partition of log \"{}\"", self.info.name))
            .with_hint("the lease of this member has ended, and the partition may have a new owner")
    }
}
