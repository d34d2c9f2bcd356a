//! Reads the partitions that a member owns and delivers the records to its consumer.

mod positions;

use std::pin::pin;

use futures::future::{Either, select};

pub(super) use self::positions::Fetcher;
use crate::log::{Log, Position, Version, Want};
use crate::membership::OutOfRange;
use crate::signal::Seen;
use crate::sorted_map::SortedMap;
use crate::types::{Budget, Claim, LogId, Offset};
use crate::{Error, ErrorKind};

/// The limit of one read, which bounds the memory that it takes on top of the consumer's budget.
const READ_MAX: Budget = Budget::new(4096, 1 << 20);
/// The limit of a partition's first read after a claim. It is small so that turns resume soon after a handoff.
const FIRST_READ_MAX: Budget = Budget::new(64, 64 << 10);

/// Reads one log while there is credit and data, and otherwise waits for them. Returns only on
/// error. `grown` gets the number of readable partitions at the start and whenever it grows.
///
/// Partitions that got nothing from one read are requested alone in the next. Otherwise a log
/// could serve one lagging partition indefinitely and starve the others. Newly claimed partitions
/// go before all others, and interrupt a read that is in flight.
pub(super) async fn fetch(
    fetcher: &Fetcher,
    id: LogId,
    log: &dyn Log,
    out_of_range: OutOfRange,
    grown: impl Fn(u32),
) -> Error {
    let (mut version, mut seen) = (Version::NEVER, Seen::default());
    let mut unserved = SortedMap::new();
    let mut partitions = 0;
    loop {
        fetcher.ready().await;
        let readable = log.readable_partitions().get();
        if readable > partitions {
            partitions = readable;
            grown(partitions);
        }
        let mut wants = fetcher.wants(id);
        if wants.is_empty() {
            let has_grown = pin!(grows_beyond(log, partitions, version));
            select(pin!(fetcher.positions_changed(&mut seen)), has_grown).await;
            continue;
        }
        let is_unserved =
            |(claim, want): &(Claim, Want)| unserved.get(&want.partition) == Some(claim);
        let fresh = fetcher.keep_fresh(&mut wants);
        let only_unserved = !fresh && wants.iter().any(is_unserved);
        if only_unserved {
            wants.retain(is_unserved);
        }
        let max = if fresh { FIRST_READ_MAX } else { Budget::MAX };
        let limited = |want: &Want| Want { max: want.max.each(max, u64::min), ..*want };
        let request: Vec<Want> = wants.iter().map(|(_, want)| limited(want)).collect();
        let read = log.read(&request, READ_MAX);
        let result = if fresh {
            read.await
        } else {
            match select(read, pin!(fetcher.fresh_claim(id))).await {
                Either::Left((result, _)) => result,
                Either::Right(((), _)) => continue,
            }
        };
        let chunks = match result {
            Ok(chunks) => chunks,
            Err(error) if error.kind() == ErrorKind::Trimmed => {
                match skip_trimmed(fetcher, out_of_range, log, &wants, error).await {
                    Ok(()) => continue,
                    Err(error) => return error,
                }
            }
            Err(error) => return error,
        };
        let mut advanced = false;
        unserved = wants.iter().map(|(claim, want)| (want.partition, *claim)).collect();
        for chunk in chunks {
            if let Some(claim) = unserved.remove(&chunk.partition) {
                advanced |= fetcher.deliver(claim, chunk);
            }
        }
        if !advanced {
            unserved.clear();
        }
        // Partitions that were left out of this read may have records, so do not wait.
        if advanced || only_unserved || fresh {
            continue;
        }
        let log_changed = log.changed(version);
        let positions_changed = pin!(fetcher.positions_changed(&mut seen));
        match select(log_changed, positions_changed).await {
            Either::Left((Ok(newer), _)) => version = newer,
            Either::Left((Err(error), _)) => return error,
            Either::Right(((), _)) => {}
        }
    }
}

/// Resolves when the log has more than this many partitions. Its errors are left to the next read.
async fn grows_beyond(log: &dyn Log, partitions: u32, mut version: Version) {
    while log.readable_partitions().get() <= partitions {
        match log.changed(version).await {
            Ok(newer) if newer > version => version = newer,
            _ => std::future::pending().await,
        }
    }
}

/// Applies `out_of_range` to the partitions whose position was deleted by retention.
async fn skip_trimmed(
    fetcher: &Fetcher,
    out_of_range: OutOfRange,
    log: &dyn Log,
    wants: &[(Claim, Want)],
    error: Error,
) -> Result<(), Error> {
    let earliest = log.ends(Position::Earliest).await?;
    let at = |ends: &[Offset], want: &Want| ends.get(want.partition.get() as usize).copied();
    let mut passed = false;
    for (claim, want) in wants {
        passed |=
            fetcher.pass_unneeded(*claim, want.from, at(&earliest, want).unwrap_or(want.from));
    }
    if passed {
        return Ok(());
    }
    let to = match out_of_range {
        OutOfRange::Fail => {
            return Err(error.with_hint(
                "records were removed by retention before this subscription processed them; to skip them, \
                 seek the partition to `earliest`, or set `out_of_range`",
            ));
        }
        OutOfRange::Earliest => Position::Earliest,
        OutOfRange::Latest => Position::End,
    };
    let to = log.ends(to).await?;
    let mut skipped = false;
    for (claim, want) in wants {
        let (Some(earliest), Some(to)) = (at(&earliest, want), at(&to, want)) else { continue };
        if want.from < earliest {
            skipped = true;
            fetcher.skip(*claim, want.from, to);
        }
    }
    if skipped { Ok(()) } else { Err(error) }
}
