//! Passes records to the database as one array per column.

use procession_core::{Error, ErrorKind, LETTER_HEADER, LogInfo, Record, Timestamp};

use crate::db::Statement;

/// How far a dead letter may exceed `record_bytes_max`, for the headers that a consumer adds.
const LETTER_HEADROOM: usize = 16 << 10;

/// Binds the timestamps, keys, headers and payloads.
pub(crate) fn bind<'a>(
    statement: Statement,
    records: impl Iterator<Item = &'a Record> + Clone,
) -> Statement {
    let bytes = |part: fn(&Record) -> Option<&[u8]>| records.clone().map(part).collect::<Vec<_>>();
    let times = records.clone().map(|it| it.timestamp().map(Timestamp::as_millis));
    statement
        .bind(times.collect::<Vec<_>>())
        .bind(bytes(|it| it.key().map(AsRef::as_ref)))
        .bind(bytes(|it| Some(&it.headers().encoded()[..])))
        .bind(bytes(|it| it.payload().map(AsRef::as_ref)))
}

pub(super) fn check_size(info: &LogInfo, record: &Record) -> Result<(), Error> {
    let (size, limit) = (record.size_bytes(), info.record_bytes_max);
    let is_letter = || record.headers().get(LETTER_HEADER).is_some();
    if size <= limit || size <= limit + LETTER_HEADROOM && is_letter() {
        return Ok(());
    }
    Err(Error::new(ErrorKind::TooLarge, format!("send to log {:?}", info.name)).with_hint(format!(
        "the record has {size} bytes, the limit is {limit}; store the payload elsewhere, or raise \
         `record_bytes_max` in Rust"
    )))
}
