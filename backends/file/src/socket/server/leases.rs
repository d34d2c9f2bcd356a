//! The leases of the members that joined through the socket.
//!
//! A member keeps its partitions until it releases them, leaves, exits, or lets its lease end. Neither a lost
//! connection nor a new primary changes that.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, Key, LocalMembership, LogId, LogInfo, PartitionId};

use super::lease_file;
use super::proxy::Proxy;
use crate::socket::names::name_of;
use crate::socket::presence::ClientId;
use crate::socket::protocol::{Holder, LEASE_RANGE, LocalMember, MemberId, Response};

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
    /// Why the lease file is outdated, if it is.
    unsaved: Option<io::Error>,
}

struct Member {
    holder: Holder,
    /// Its partitions in the lease file. It gets no others, or the next primary would move them without a drain.
    saved: BTreeSet<PartitionId>,
    /// It has been logged that it waits for the lease file.
    is_reported: bool,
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
        let mut this = Self { folder, info, membership, server, members, deadline, unsaved: None };
        for holder in holders {
            if !holder.id.0.is_gone(&this.folder) {
                let saved = holder.partitions.iter().copied().collect();
                this.members.insert(holder.id, Member { saved, ..this.join(holder, now) });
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
        let id = member.holder.id;
        self.members.insert(id, member);
        // Before the member learns of a partition, so that the next primary knows its owner.
        if has_changed || self.unsaved.is_some() {
            self.save();
        }
        match self.only_saved(id, partitions) {
            Ok(partitions) => Response::Granted { partitions, is_idle },
            Err(error) => Response::Failed { error },
        }
    }

    /// Leaves out the partitions that the lease file does not have. Fails if the member has no others.
    fn only_saved(
        &mut self,
        id: MemberId,
        mut granted: Vec<PartitionId>,
    ) -> Result<Vec<PartitionId>, Error> {
        let (Some(cause), Some(member)) = (&self.unsaved, self.members.get_mut(&id)) else {
            return Ok(granted);
        };
        let count = granted.len();
        granted.retain(|it| member.saved.contains(it));
        if granted.len() == count {
            return Ok(granted);
        }
        let operation = format!("assign partitions of log \"{}\"", self.info.name);
        let error = Error::new(ErrorKind::Unavailable, operation).with_hint(format!(
            "the file \".leases\" cannot be written ({cause}), so they are not read; if the disk is full, free some \
             space"
        ));
        if !std::mem::replace(&mut member.is_reported, true) {
            tracing::warn!(subscription = member.holder.subscription, "{error}");
        }
        // A member that holds a partition needs the answer, to keep its lease or to release the partition.
        let is_holding = member.holder.partitions.iter().any(|it| member.saved.contains(it));
        if is_holding { Ok(granted) } else { Err(error) }
    }

    pub(super) fn leave(&mut self, member: MemberId) {
        if self.members.remove(&member).is_some() {
            self.save();
        }
    }

    /// Fails unless a member of `client` holds the partition of `key`.
    pub(super) fn check(&self, client: ClientId, key: &Key) -> Result<(), Error> {
        let holds = |Member { holder, .. }: &Member| {
            let logs = (0..).zip(&holder.logs).filter(|(_, log)| log.0 == key.log);
            let mut ids = logs.map(|(log, _)| PartitionId::new(LogId::new(log), key.partition));
            // The proxy lists its partitions in ascending order.
            *holder.subscription == *key.subscription
                && ids.any(|id| holder.partitions.binary_search(&id).is_ok())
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

    /// The members that use the primary's handle directly.
    pub(super) fn local_members(&self) -> Vec<LocalMember> {
        let (mut members, process) = (Vec::new(), std::process::id());
        self.membership.each_member(|subscription, name, partitions| {
            let (subscription, name) = (subscription.to_owned(), name.to_owned());
            members.push(LocalMember { subscription, name, process, partitions });
        });
        members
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
        let name = name_of(&self.folder, &holder);
        let proxy = Proxy::join(&self.membership, &holder, &name, &self.info, &self.server);
        let (ends_at, saved) = (now + holder.lease, BTreeSet::new());
        Member { ends_at, holder, saved, is_reported: false, proxy, session: None }
    }

    fn save(&mut self) {
        let holders = self.members.values().map(|member| member.holder.clone()).collect();
        self.unsaved = lease_file::write(&self.folder, holders).err();
        if self.unsaved.is_none() {
            for member in self.members.values_mut() {
                member.saved = member.holder.partitions.iter().copied().collect();
                member.is_reported = false;
            }
        }
    }

    fn ended(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("use a partition of log \"{}\"", self.info.name))
            .with_hint("the lease of this member has ended, and the partition may have a new owner")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::num::NonZeroU32;

    use procession_core::Log;

    use super::*;
    use crate::FileLog;
    use crate::disk::MemoryDisk;

    #[test]
    fn no_partition_is_granted_that_the_next_primary_would_not_find_in_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let log = FileLog::open("/log").disk(Arc::new(MemoryDisk::new())).open_blocking().unwrap();
        let (path, now) = (folder.path().to_owned(), Instant::now());
        let mut leases =
            Leases::restore(path, log.info(), LocalMembership::new(), Waker::noop().clone(), now);
        let mut renew = |id, count| {
            let holder = Holder {
                id: (ClientId(id), 1),
                process: 1,
                lease: Duration::from_secs(10),
                subscription: format!("s{id}"),
                logs: vec![(log.info().uuid, NonZeroU32::new(count).unwrap())],
                partitions: Vec::new(),
            };
            match leases.renew(holder, false, id, now) {
                Response::Granted { partitions, .. } => Ok(partitions.len()),
                Response::Failed { error } => Err(error),
                _ => unreachable!(),
            }
        };
        let saved = || lease_file::read(folder.path()).into_iter().map(|it| it.partitions.len());

        // As on a full disk, the file can only be overwritten, and its first 4 KiB are reserved.
        let staged = folder.path().join(".leases.new");
        fs::create_dir(&staged).unwrap();
        assert_eq!(renew(1, 2).unwrap(), 2);
        let error = renew(2, 4096).unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains(".leases"), "{error}");
        assert_eq!(renew(1, 2).unwrap(), 2);
        assert_eq!(saved().collect::<Vec<_>>(), [2]);

        fs::remove_dir(&staged).unwrap();
        assert_eq!(renew(2, 4096).unwrap(), 4096);
        assert_eq!(saved().collect::<Vec<_>>(), [2, 4096]);
    }
}
