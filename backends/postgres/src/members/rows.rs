//! Converts between members and the rows and arrays of statements, in binary or text format.

use std::num::NonZeroU32;
use std::time::Duration;

use procession_core::{Error, ErrorKind, Leaseholder, LogUuid, Partition};
use sqlx::postgres::PgRow;

use crate::db::column;

/// The number of columns that [`leaseholder`] decodes.
pub(super) const COLUMNS: usize = 9;

pub(super) fn leaseholder(row: &PgRow) -> Result<Leaseholder, Error> {
    let by_log = |index| -> Result<Vec<(LogUuid, u32)>, Error> {
        let (logs, numbers): (Vec<String>, Vec<i32>) =
            (column(row, index)?, column(row, index + 1)?);
        logs.iter().zip(numbers).map(|(log, it)| Ok((uuid(log)?, it.cast_unsigned()))).collect()
    };
    let mut member = Leaseholder::default();
    member.id = column::<i64>(row, 0)?.cast_unsigned();
    member.name = String::from_utf8_lossy(&column::<Vec<u8>>(row, 1)?).into();
    member.process = column::<i64>(row, 2)?.try_into().unwrap_or_default();
    member.is_leaving = column(row, 3)?;
    member.lease = Duration::from_millis(column::<i64>(row, 4)?.try_into().unwrap_or_default());
    member.logs =
        each(&by_log(5)?, |(log, it)| (*log, NonZeroU32::new(*it).unwrap_or(NonZeroU32::MIN)));
    member.partitions = each(&by_log(7)?, |(log, it)| (*log, Partition::new(*it)));
    Ok(member)
}

pub(super) fn each<T, U>(items: &[T], map: impl Fn(&T) -> U) -> Vec<U> {
    items.iter().map(map).collect()
}

pub(super) fn text(log: LogUuid) -> String {
    format!("{:032x}", log.as_u128())
}

fn uuid(text: &str) -> Result<LogUuid, Error> {
    let corrupt = |cause| Error::new(ErrorKind::Corrupt, "decode the id of a log").caused_by(cause);
    Ok(LogUuid::from_u128(uuid::Uuid::try_parse(text).map_err(corrupt)?.as_u128()))
}
