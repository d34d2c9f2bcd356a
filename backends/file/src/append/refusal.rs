//! Validates records, and builds the errors for records that an append refuses.

use procession_core::{
    Durability, Error, ErrorKind, LETTER_HEADER, Partition, PartitionId, Record,
};

use super::producers::StampCheck;
use super::queue::PreparedRecord;
use crate::errors::{no_such_partition, system};
use crate::format::frame;
use crate::format::segment::SegmentHeader;
use crate::segment::stream::SegmentStream;

/// How far a dead letter may exceed `record_bytes_max`. A consumer adds headers with the origin,
/// the subscription's name and up to 4 KiB of error text.
const LETTER_HEADROOM: usize = 16 << 10;

pub(crate) fn validate(
    stream: &SegmentStream,
    partition: Partition,
    record: &Record,
    level: Durability,
) -> Option<Error> {
    let operation = || format!("append to log \"{}\"", stream.info.name);
    let (size, max) = (record.size_bytes(), stream.info.record_bytes_max);
    let error = if partition.get() as usize >= stream.width() {
        let hint = no_such_partition(stream.width());
        Error::new(ErrorKind::NotFound, operation()).with_hint(hint)
    } else if size > max && !fits_as_letter(stream, record) {
        let hint = format!(
            "the record has {size} bytes, but the limit is {max}; store the payload elsewhere, or raise \
             `record_bytes_max` in Rust"
        );
        Error::new(ErrorKind::TooLarge, operation()).with_hint(hint)
    } else if level > Durability::Synced {
        let hint =
            format!("a file log does not support durability \"{level}\"; use \"synced\" or lower");
        Error::new(ErrorKind::Unsupported, operation()).with_hint(hint)
    } else {
        return None;
    };
    let error = error.in_partition(PartitionId { partition, ..PartitionId::default() });
    Some(match record.key() {
        Some(key) => error.in_group(key.clone()),
        None => error,
    })
}

fn fits_as_letter(stream: &SegmentStream, record: &Record) -> bool {
    // It may get a write group of its own, but must fit into a segment after the producer table.
    let header = SegmentHeader::size(stream.width()) as u64;
    let room = stream.folder.segment_bytes.saturating_sub(header) / 4 * 3;
    record.size_bytes() <= stream.info.record_bytes_max.saturating_add(LETTER_HEADROOM)
        && frame::length(record) as u64 <= room
        && record.headers().get(LETTER_HEADER).is_some()
}

/// Why a client's record is refused although it is valid.
pub(crate) fn follows_failure(stream: &SegmentStream) -> Error {
    Error::new(ErrorKind::Unavailable, format!("append to log \"{}\"", stream.info.name)).with_hint(
        "an earlier append on this connection failed, and this one would overtake it; send the records \
         again in order",
    )
}

pub(super) fn lookup_failed(stream: &SegmentStream, cause: std::io::Error) -> Error {
    let operation = format!("look up the last sequence of a group in log \"{}\"", stream.info.name);
    system(operation, &stream.folder.path, cause)
}

/// Why a numbered record is not stored.
pub(super) fn bad_stamp(
    stream: &SegmentStream,
    check: &StampCheck,
    prepared: &PreparedRecord,
) -> Error {
    let (kind, hint) = match check {
        StampCheck::Expired => (
            ErrorKind::Repeated,
            "the producer already stored this sequence number, and its receipt is no longer \
             cached; treat the record as stored"
                .to_owned(),
        ),
        StampCheck::Conflict => (
            ErrorKind::Mismatch,
            "the producer already stored a different record under this sequence number; check \
             that no two programs share the producer name and that numbers are not reused"
                .to_owned(),
        ),
        StampCheck::Gap(next) => (
            ErrorKind::NotYetWritten,
            format!(
                "the producer's next sequence number is {next}; send the missing records first"
            ),
        ),
        StampCheck::Fenced(epoch) => (
            ErrorKind::Fenced,
            format!(
                "the producer is fenced by a newer producer with the same name (epoch {epoch}); \
                 stop this one"
            ),
        ),
        StampCheck::Unknown
        | StampCheck::Next(_)
        | StampCheck::Repeat(_)
        | StampCheck::InFlight(..) => (
            ErrorKind::NotFound,
            "the producer id or epoch is unknown: the producer was forgotten or never enlisted; \
             build a new producer"
                .to_owned(),
        ),
    };
    let id = PartitionId { partition: prepared.partition, ..PartitionId::default() };
    let error = Error::new(kind, format!("append to log \"{}\"", stream.info.name));
    let error = error.in_partition(id).with_hint(hint);
    match prepared.record.key() {
        Some(key) => error.in_group(key.clone()),
        None => error,
    }
}
