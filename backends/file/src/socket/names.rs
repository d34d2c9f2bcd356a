//! The names of the members of shared handles, and the list of all members.
//!
//! A name is a file beside the lock file of its handle, and not part of a renewal. So it also reaches other members
//! through a primary that knows no names, and outlasts a takeover.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use procession_core::{Leaseholder, MemberStatus, PartitionId};

use super::protocol::{Holder, LocalMember, MemberId, Response};
use crate::disk::owner;

const NAME_BYTES_MAX: u64 = 128;

/// Removes the file when it is dropped.
pub(super) struct NameFile(PathBuf);

impl NameFile {
    /// Without space for it, the member is listed by its process id.
    pub(super) fn create(folder: &Path, member: MemberId, name: &str) -> Self {
        let path = path_of(folder, member);
        let _ = owner::create_new(&path).and_then(|mut file| file.write_all(name.as_bytes()));
        Self(path)
    }
}

impl Drop for NameFile {
    fn drop(&mut self) {
        // Otherwise the primary removes it.
        let _ = fs::remove_file(&self.0);
    }
}

/// The name of a member, or `process N` for one of a version without names.
pub(super) fn name_of(folder: &Path, holder: &Holder) -> String {
    let file = File::open(path_of(folder, holder.id));
    let name = file.and_then(|file| io::read_to_string(file.take(NAME_BYTES_MAX))).ok();
    name.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("process {}", holder.process))
}

fn path_of(folder: &Path, (client, number): MemberId) -> PathBuf {
    folder.join(client.member_file(number))
}

/// The members in a response to `Request::Members`.
#[derive(Default)]
pub(crate) struct MemberList {
    leased: Vec<(Holder, Duration)>,
    local: Vec<LocalMember>,
}

impl MemberList {
    pub(crate) fn pick(response: Response) -> Option<Self> {
        match response {
            Response::Members { leased, local } => Some(Self { leased, local }),
            _ => None,
        }
    }

    /// The members of a subscription with the lengths of their leases, ordered by process. It reads files.
    pub(crate) fn describe(
        self,
        folder: &Path,
        subscription: &str,
    ) -> Vec<(Leaseholder, Duration)> {
        let member = |process, name: &str, partitions, left| {
            let mut member = Leaseholder::default();
            // Another process wrote the name, so it is escaped.
            member.name = MemberStatus::new(process, Vec::new(), left).named(name).name.into();
            (member.process, member.partitions, member.lease) = (process, partitions, left);
            member
        };
        let mut members = Vec::new();
        for (holder, left) in self.leased.iter().filter(|it| it.0.subscription == subscription) {
            let by_uuid =
                |it: &PartitionId| Some((holder.logs.get(it.log.get() as usize)?.0, it.partition));
            let (name, held) =
                (name_of(folder, holder), holder.partitions.iter().filter_map(by_uuid));
            members.push((member(holder.process, &name, held.collect(), *left), holder.lease));
        }
        for local in self.local.into_iter().filter(|it| it.subscription == subscription) {
            let local = member(local.process, &local.name, local.partitions, Duration::ZERO);
            members.push((local, Duration::ZERO));
        }
        members.sort_by_key(|(member, _)| member.process);
        members
    }
}
