//! Encodes the two timestamps that librdkafka reserves: 0 means "now" and -1 "none". Such a record has its timestamp in
//! a last header, and is sent with the current time, because Kafka's retention counts from that.

use procession_core::{Headers, Record, Timestamp};

const HEADER: &str = "procession-time";
/// The end of the encoded headers for each reserved timestamp: the name, the length of the value, and the value.
const ZERO: &[u8] = b"\x0f\0procession-time\x01\0\0\x000";
const MINUS_ONE: &[u8] = b"\x0f\0procession-time\x02\0\0\0-1";

/// The record as it is sent.
pub(crate) fn encode_timestamp(record: Record) -> Record {
    match record.timestamp().map(Timestamp::as_millis) {
        Some(millis @ (0 | -1)) => {
            let headers =
                record.headers().clone().with(HEADER, Some(millis.to_string().as_bytes()));
            Record::from_parts(record.key().cloned(), record.payload().cloned(), headers, None)
        }
        _ => record,
    }
}

/// The original record.
#[inline]
pub(crate) fn decode_timestamp(record: Record) -> Record {
    // This runs for every record, so it does not parse the headers.
    let encoded = record.headers().encoded();
    if encoded.ends_with(ZERO) || encoded.ends_with(MINUS_ONE) { restore(record) } else { record }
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
                assert_eq!(travels.timestamp(), time.filter(|_| !matches!(millis, 0 | -1)));
                assert_eq!(decode_timestamp(travels), record);
            }
        }
    }

    #[test]
    fn the_header_applies_whatever_time_the_record_was_stored_with() {
        for millis in [1, 1_700_000_000_000] {
            let stored = Record::new("k", "").with_timestamp(Timestamp::from_millis(millis));
            let original = Record::new("k", "").with_timestamp(Timestamp::from_millis(-1));
            assert_eq!(decode_timestamp(stored.with_header(HEADER, "-1")), original);
        }
    }
}
