//! Fuzzes the parsers of the log's formats.

use bytes::Bytes;
use procession_core::{Headers, Record, RouterId, Timestamp};
use procession_fuzz::Fuzzer;

use super::batch::{BATCH_HEADER, BatchHeader, BatchStamp, StreamPosition};
use super::frame::{self, Frame, RecordPosition};
use super::meta::Meta;
use super::producers::{self, ProducerEntry, StampedRecord};
use super::segment::SegmentHeader;
use super::{Salt, put, u32_at};

const SALT: Salt = Salt(7);
/// The position of the batch header.
const AT: u64 = 4096;

/// Sets the checksum in the first four bytes, for a structure that is tied to its position.
fn seal(bytes: &mut [u8]) {
    if bytes.len() >= 4 {
        producers::seal(bytes, SALT, AT);
    }
}

/// Sets the checksum at `end` to that of the bytes before it.
fn seal_at(bytes: &mut [u8], end: usize) {
    if bytes.len() >= end + 4 {
        put(bytes, end, &crc32c::crc32c(&bytes[..end]).to_le_bytes());
    }
}

fn encode_frame(place: RecordPosition, record: &Record) -> Vec<u8> {
    let mut out = Vec::new();
    frame::encode(&mut out, SALT, place, Timestamp::from_millis(9), record);
    out
}

fn frames() -> [Vec<u8>; 3] {
    let place = RecordPosition {
        partition: 1,
        offset: 5,
        sequence: 2,
        previous: 3,
        moved_from: Some(2),
        restarted: false,
    };
    let headers = Headers::EMPTY.with("trace", Some(b"00-4bf9")).with("größe", None);
    let records = [
        Record::new("case-7", "closed"),
        Record::from_parts(None, None, Headers::EMPTY, None),
        Record::from_parts(Some("k".into()), Some("payload".into()), headers, None),
    ];
    records.map(|record| encode_frame(place, &record))
}

#[test]
fn fuzz_frames() {
    let repair = |bytes: &mut Vec<u8>| {
        let length = bytes.get(..8).map_or(0, |head| u32_at(head, 4) as usize);
        if let Some(frame) = bytes.get_mut(..length).filter(|_| length >= 4) {
            frame::reseal(frame, SALT);
        }
    };
    Fuzzer::new(frames()).repair(repair).run(|input| {
        let Some(frame) = Frame::check(input, SALT) else { return false };
        let Some(record) = frame.record(&Bytes::copy_from_slice(input), 0) else { return false };
        assert_eq!(encode_frame(frame.place, &record), input[..frame.length]);
        assert_eq!(frame.content(input), frame::content_of(&record));
        let headers = record.headers().iter();
        let headers = headers.fold(Headers::EMPTY, |all, (name, value)| all.with(name, value));
        assert_eq!(headers, *record.headers());
        true
    });
}

#[test]
fn fuzz_batch_headers() {
    let encode = |header: &BatchHeader| {
        let mut out = vec![0; BATCH_HEADER];
        header.encode(&mut out, SALT, AT);
        out
    };
    let stamped = BatchHeader {
        body: 300,
        records: 3,
        log_number: 17,
        open_count: 2,
        synced: StreamPosition { segment: 1, byte: AT },
        stamp: Some(BatchStamp { producer: 1, epoch: 2, base: 40 }),
        ..BatchHeader::default()
    };
    Fuzzer::new([stamped, BatchHeader::default()].iter().map(encode))
        .repair(|bytes| seal(bytes.get_mut(..BATCH_HEADER).unwrap_or_default()))
        .run(move |input| {
            let header = BatchHeader::check(input, SALT, AT);
            let segment = [&[0; AT as usize], input].concat();
            let found = BatchHeader::search(&segment, SALT, AT as usize - 8);
            assert_eq!(found, header.map(|header| (AT as usize, header)));
            let Some(header) = header else { return false };
            assert_eq!(BatchHeader::check(&encode(&header), SALT, AT), Some(header));
            true
        });
}

#[cfg(feature = "lz4")]
#[test]
fn fuzz_lz4_batches() {
    use super::codec::{self, Codec};

    let pack = |frames: &[u8]| {
        let mut body = Vec::new();
        Codec::Lz4.pack(frames, SALT, AT, &mut body).then_some(body)
    };
    let unpack = |body: &[u8]| codec::unpack(1, body, SALT, AT, bytes::BytesMut::zeroed);
    let valid = [frames().concat(), frames().concat().repeat(4), vec![7; 5000]];
    // LZ4 expands up to 255 times, and the round trip holds three copies.
    Fuzzer::new(valid.map(|frames| pack(&frames).unwrap()))
        .repair(|bytes| seal(bytes))
        .memory(64 << 10, 1024)
        .run(move |input| {
            let Some(frames) = unpack(input) else { return false };
            assert_eq!(frames.len(), u32_at(input, 4) as usize);
            assert!(pack(&frames).is_none_or(|body| unpack(&body).unwrap() == frames));
            true
        });
}

#[test]
fn fuzz_producer_tables() {
    let encode = |highest, entries: &[ProducerEntry]| {
        let mut table = producers::encode(highest, entries);
        seal(&mut table);
        table
    };
    let place = StampedRecord { partition: 1, offset: 5, sequence: 2, content: 9 };
    let entry = |number, name: &str, places| ProducerEntry {
        number,
        epoch: 2,
        next: 40,
        name: name.into(),
        places: vec![place; places],
    };
    let valid = [encode(0, &[]), encode(3, &[entry(1, "import", 2), entry(3, "größe", 0)])];
    Fuzzer::new(valid).repair(|bytes| seal(bytes)).run(move |input| {
        let Some((highest, entries)) = producers::decode(input, SALT, AT) else { return false };
        assert_eq!(encode(highest, &entries), input);
        true
    });
}

#[test]
fn fuzz_segment_headers() {
    const PARTITIONS: usize = 3;
    const END: usize = 72 + 8 * PARTITIONS;
    let header = SegmentHeader {
        is_recycled: false,
        log: 7,
        codecs: 0,
        id: 2,
        open_count: 1,
        log_number: 17,
        log_time: 1_000,
        previous_end: 5000,
        base: vec![0, 12, 5],
    };
    // Without the padding, which would take most of the mutations.
    Fuzzer::new([&header.encode()[..END + 4]]).repair(|bytes| seal_at(bytes, END)).run(|input| {
        let Ok(header) = SegmentHeader::decode(input, PARTITIONS) else { return false };
        assert!((1..=PARTITIONS).contains(&header.base.len()));
        assert_eq!(SegmentHeader::decode(&header.encode(), PARTITIONS), Ok(header));
        true
    });
}

#[test]
fn fuzz_meta() {
    let router = RouterId { name: "siphash-größe".to_owned(), seed: 5 };
    let plain = Meta { log: 7, partitions: 2, routing: 1, router, resizes: Vec::new() };
    let mut resized = plain.clone();
    resized.push(3.try_into().unwrap(), &[5, 0]);
    resized.push(1.try_into().unwrap(), &[5, 2, 9]);
    Fuzzer::new([plain.encode(), resized.encode()])
        .repair(|bytes| {
            let end = bytes.len().saturating_sub(4);
            seal_at(bytes, end);
        })
        .run(|input| {
            let Ok(meta) = Meta::decode(input) else { return false };
            assert!(meta.partitions > 0 && meta.size() == input.len());
            assert_eq!(Meta::decode(&meta.encode()), Ok(meta));
            true
        });
}
