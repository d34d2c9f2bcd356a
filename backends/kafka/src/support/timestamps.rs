//! Encodes the two timestamps that librdkafka reserves: 0 means "now" and -1 "none". Such a record
//! is sent with the timestamp 1, and its real one in a last header.

use procession_core::{Headers, Record, Timestamp};

const HEADER: &str = "procession-time";
const PLACEHOLDER: Timestamp = Timestamp::from_millis(1);

/// The record as it is sent.
pub(crate) fn encode_timestamp(record: Record) -> Record {
    match record.timestamp().map(Timestamp::as_millis) {
        Some(millis @ (0 | -1)) => {
            record.with_header(HEADER, millis.to_string()).with_timestamp(PLACEHOLDER)
        }
        _ => record,
    }
}

/// The original record.
#[inline]
pub(crate) fn decode_timestamp(record: Record) -> Record {
    if record.timestamp() == Some(PLACEHOLDER) { restore(record) } else { record }
}

#[cold]
fn restore(record: Record) -> Record {
    let time = match record.headers().iter().last() {
        Some((HEADER, Some(b"0"))) => 0,
        Some((HEADER, Some(b"-1"))) => -1,
        _ => return record,
    };
    let before = record.headers().iter().count() - 1;
    let headers = record.headers().iter().take(before);
    let headers = headers.fold(Headers::EMPTY, |all, (name, value)| all.with(name, value));
    let (key, payload) = (record.key().cloned(), record.payload().cloned());
    Record::from_parts(key, payload, headers, Some(Timestamp::from_millis(time)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_timestamp_round_trips() {
        for headers in [Headers::EMPTY, Headers::EMPTY.with("a", None).with(HEADER, Some(b"7"))] {
            for millis in [i64::MIN, -2, -1, 0, 1, 2, i64::MAX] {
                let time = Some(Timestamp::from_millis(millis));
                let record = Record::from_parts(None, None, headers.clone(), time);
                let travels = encode_timestamp(record.clone());
                assert!(!matches!(travels.timestamp().unwrap().as_millis(), 0 | -1));
                assert_eq!(decode_timestamp(travels), record);
            }
        }
    }
}
