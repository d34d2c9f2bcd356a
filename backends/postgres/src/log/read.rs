//! Reads records and looks up positions.

use bytes::Bytes;
use procession_core::{
    Budget, Chunk, Error, ErrorKind, GroupKey, Headers, LogId, Offset, Partition, PartitionId,
    Position, Record, Stored, Timestamp, Want,
};
use sqlx::postgres::PgRow;

use super::shared::{Shared, offsets, routing};
use crate::db::{Statement, column, one, signed};

/// The server collects an answer before it sends it.
const READ_MAX: Budget = Budget::new(16_384, 4 << 20);

pub(crate) async fn records(
    shared: &Shared,
    wants: &[Want],
    max: Budget,
) -> Result<Vec<Chunk>, Error> {
    shared.show_interest();
    let mut refreshed: Option<Vec<Offset>> = None;
    loop {
        let tick = shared.tick();
        match (fetch(shared, wants, max).await, &refreshed) {
            // The handle then also knows the routing epoch of each record.
            (Ok(chunks), _) if shared.confirm(&chunks, tick).await => return Ok(chunks),
            (Ok(_), _) => {}
            // After a promotion, the first refresh moves the ends past every offset of the lost history.
            (Err(error), None) if error.kind() == ErrorKind::NotYetWritten => {}
            // One server's ends never fall, so the refresh and the read have reached different servers.
            (Err(error), Some(ends))
                if error.kind() == ErrorKind::NotYetWritten && are_within(wants, ends) =>
            {
                return Err(Error::new(ErrorKind::Unavailable, shared.operation("read")).with_hint(
                    "two servers have answered, as they can during a failover; if this lasts, make the address lead only to the primary",
                ));
            }
            (Err(error), _) => return Err(error),
        }
        refreshed = Some(shared.refresh_what_fits().await?);
    }
}

fn are_within(wants: &[Want], ends: &[Offset]) -> bool {
    wants.iter().all(|it| ends.get(it.partition.get() as usize).is_some_and(|end| it.from <= *end))
}

pub(crate) async fn ends(shared: &Shared, at: Position) -> Result<Vec<Offset>, Error> {
    // A seek, or a run to the end, must not stop short of a record that was sent.
    let ends = match at {
        Position::Earliest => shared.refresh_what_fits().await?,
        _ => shared.refresh().await?,
    };
    find(shared, ends, at).await
}

/// Claims use this, so on a full disk it leaves out the records that have no offset yet.
pub(crate) async fn end(
    shared: &Shared,
    partition: Partition,
    at: Position,
) -> Result<Option<Offset>, Error> {
    // A refresh moves no earliest offset, but may show a new partition.
    let is_known = at == Position::Earliest && partition.get() < shared.layout().1.get();
    let ends = if is_known { Vec::new() } else { shared.refresh_what_fits().await? };
    let offsets = find(shared, ends, at).await?;
    Ok(offsets.get(partition.get() as usize).copied())
}

async fn find(shared: &Shared, ends: Vec<Offset>, at: Position) -> Result<Vec<Offset>, Error> {
    let time = match at {
        Position::End => return Ok(ends),
        Position::Earliest => None,
        Position::Time(time) => Some(time.as_millis()),
        _ => return Err(Error::new(ErrorKind::Unsupported, shared.operation("seek in"))),
    };
    let statement = Statement::new("SELECT procession_log_find($1, $2)").bind(shared.id).bind(time);
    let rows = shared.db.retry(shared.operation("seek in"), statement).await?;
    Ok(offsets(column(one(&rows)?, 0)?))
}

async fn fetch(shared: &Shared, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
    let each = |value: fn(&Want) -> u64| wants.iter().map(value).map(signed).collect::<Vec<_>>();
    // The function adds 1 to a partition's number.
    let partitions = wants.iter().map(|it| it.partition.get().min(1 << 30) as i32);
    let statement = Statement::new("SELECT * FROM procession_log_read($1, $2, $3, $4, $5, $6, $7)")
        .bind(shared.id)
        .bind(partitions.collect::<Vec<_>>())
        .bind(each(|it| it.from.get()))
        .bind(each(|it| it.max.records))
        .bind(each(|it| it.max.bytes))
        .bind(signed(max.records.min(READ_MAX.records)))
        .bind(signed(max.bytes.min(READ_MAX.bytes)));
    let rows = shared.db.retry(shared.operation("read"), statement).await?;
    let (mut rows, mut chunks) = (rows.iter(), Vec::new());
    for want in wants {
        let mut records = Vec::new();
        let last = loop {
            let row = one(rows.next().map_or(&[], std::slice::from_ref))?;
            match column(row, 1)? {
                Some(epoch) => records.push(stored(row, epoch)?),
                None => break row,
            }
        };
        let (earliest, end): (i64, Option<i64>) = (column(last, 2)?, column(last, 3)?);
        let problem = match (signed(want.from.get()), end) {
            (_, None) => Some(ErrorKind::NotFound),
            (from, _) if from < earliest => Some(ErrorKind::Trimmed),
            (from, Some(end)) => (from > end).then_some(ErrorKind::NotYetWritten),
        };
        if let Some(kind) = problem {
            // A log does not know its index in a subscription, so it reports index 0.
            let partition = PartitionId::new(LogId::new(0), want.partition);
            let mut error = Error::new(kind, shared.operation("read"));
            if kind == ErrorKind::NotFound {
                error = error.with_hint(
                    "the log has no such partition; if a restore or a failover has undone a resize, restart the consumer",
                );
            }
            return Err(error.in_partition(partition).at_offset(want.from));
        }
        let next = Offset::new(column::<i64>(last, 0)? as u64);
        if next > want.from {
            chunks.push(Chunk { partition: want.partition, records, next });
        }
    }
    Ok(chunks)
}

fn stored(row: &PgRow, epoch: i32) -> Result<Stored, Error> {
    let bytes =
        |index| Ok::<_, Error>(column::<Option<&[u8]>>(row, index)?.map(Bytes::copy_from_slice));
    let time = |index| column(row, index).map(Timestamp::from_millis);
    let headers = Headers::decode(bytes(5)?.unwrap_or_default())?;
    Ok(Stored {
        offset: Offset::new(column::<i64>(row, 0)? as u64),
        sequence: None,
        log_time: time(2)?,
        routing: routing(epoch),
        record: Record::from_parts(
            bytes(4)?.map(GroupKey::from),
            bytes(6)?,
            headers,
            Some(time(3)?),
        ),
    })
}
