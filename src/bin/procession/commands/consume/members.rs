//! Asks the log for the members of the subscription. A sidecar that has left it cannot ask its membership.

use procession::status::MemberStatus;
use procession::{AnyLog, Error};

/// `None` if the log does not answer.
pub(super) async fn list(log: AnyLog, subscription: String) -> Option<Vec<MemberStatus>> {
    let members = match &log {
        AnyLog::File(log) => of_file(log, &subscription).await,
        #[cfg(feature = "kafka")]
        AnyLog::Kafka(log) => log.members(&subscription).await,
        #[cfg(feature = "postgres")]
        AnyLog::Postgres(log) => log.members(&subscription).await,
        _ => return None,
    };
    members.ok()
}

#[cfg(unix)]
async fn of_file(log: &procession::FileLog, name: &str) -> Result<Vec<MemberStatus>, Error> {
    use procession_core::{LogId, PartitionId};

    let describe = |member: procession::file::Member| {
        let partitions = member.partitions.iter().map(|it| PartitionId::new(LogId::new(0), *it));
        MemberStatus::new(member.process, partitions.collect(), member.lease_left)
            .named(&member.name)
    };
    let reader = procession::FileLog::open(log.path()).read_only().await?;
    Ok(reader.all_members(name).await?.into_iter().map(describe).collect())
}

/// Only one process can open the log.
#[cfg(not(unix))]
fn of_file(
    _: &procession::FileLog,
    _: &str,
) -> std::future::Ready<Result<Vec<MemberStatus>, Error>> {
    std::future::ready(Ok(Vec::new()))
}
