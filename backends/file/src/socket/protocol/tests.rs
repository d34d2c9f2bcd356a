//! Round trips and mutations of every message.

use std::time::Duration;

use procession_core::*;

use super::message::APPEND_RECORDS_MAX;
use super::*;
use crate::retention::report::{PartitionState, Pin, SubscriptionState, Trimmed};
use crate::socket::presence::ClientId;

const BYTES_MAX: usize = 1 << 16;

fn frame(message: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes, 7, message);
    bytes
}

fn error() -> Error {
    let error = Error::new(ErrorKind::Full, "append to log \"a: b\"").at_path("data/a: b");
    let error = error.in_partition(PartitionId::new(LogId::new(0), Partition::new(3)));
    error.in_group(b"k\xff".into()).at_offset(Offset::new(9)).with_hint("full: free some space")
}

fn progress() -> Progress {
    let mut progress = Progress::at(Offset::new(4));
    progress.done.push(Offset::new(6), Offset::new(8));
    progress
}

fn holder() -> Holder {
    Holder {
        id: (ClientId(3), 1),
        process: 4242,
        lease: Duration::from_secs(10),
        subscription: "billing".to_owned(),
        logs: vec![(LogUuid::from_u128(5), 4.try_into().unwrap())],
        partitions: vec![PartitionId::new(LogId::new(0), Partition::new(3))],
    }
}

fn requests() -> Vec<Vec<u8>> {
    let (partition, epoch) = (Partition::new(1), Epoch::FIRST);
    let key = Key { subscription: "billing".into(), log: LogUuid::from_u128(5), partition };
    let full =
        Record::new("k", "v").with_header("h", "1").with_timestamp(Timestamp::from_millis(1));
    let records = [full, Record::from_parts(None, None, Headers::EMPTY, None)];
    let append = Append {
        generation: 2,
        durability: Some(Durability::Flushed),
        stamp: Some(Stamp { producer: ProducerId::new(1), epoch, base: Some(8) }),
        records: records.map(|record| (partition, record)).into(),
    };
    let by_reference = frame(&AppendRequest(&append));
    let requests = [
        Request::Hello { magic: MAGIC, version: VERSION, folder: (1, 2), timeout: Duration::MAX },
        Request::Append { append },
        Request::Synced,
        Request::Enlist { name: "orders".to_owned() },
        Request::Claim {
            key: key.clone(),
            floor: epoch,
            start: Some(Offset::ZERO),
            by: Author::Operator,
        },
        Request::Commit {
            commits: vec![(key.clone(), epoch, progress().to_bytes().into())],
            by: Author::Member { client: ClientId(3) },
        },
        Request::Progress { key: key.clone() },
        Request::Keys,
        Request::Forget { key },
        Request::Subscriptions,
        Request::Remove { name: "billing".into(), force: true },
        Request::Trim,
        Request::Producers,
        Request::ForgetProducer { name: "orders".to_owned() },
        Request::Resize { partitions: 6 },
        Request::Renew { holder: holder(), has_resigned: true },
        Request::Leave { member: holder().id },
        Request::Members,
    ];
    assert_eq!(frame(&requests[1]), by_reference);
    requests.iter().map(frame).collect()
}

fn responses() -> Vec<Vec<u8>> {
    let (log, epoch, cleanup) = (LogUuid::from_u128(5), Epoch::FIRST, CleanupPolicy::default());
    let receipt = Receipt::new(Partition::new(1), Offset::new(2), None, Durability::Synced);
    let results = vec![
        AppendResult::Stored { receipt },
        AppendResult::Refused { error: error() },
        AppendResult::Unknown { error: Error::new(ErrorKind::Poisoned, "sync") },
    ];
    let commits = vec![Committed::Done, Committed::Fenced(epoch), Committed::Unknown(error())];
    let (name, partition, offset) =
        (std::sync::Arc::<str>::from("billing"), Partition::new(1), Offset::new(2));
    let state = SubscriptionState {
        name: "billing".into(),
        partitions: vec![PartitionState { partition, next: offset, unfinished: 3 }],
        pinned_bytes: 4,
        pins_oldest: true,
        last_moved: Timestamp::from_millis(5),
        live: false,
    };
    let pinned_by = vec![Pin { subscription: "billing".into(), partition, offset, bytes: 3 }];
    let trimmed =
        Trimmed { segments: 1, bytes: 2, earliest: vec![offset], pinned_by, expired: vec![name] };
    let responses = [
        Response::Goodbye { error: error() },
        Response::Welcome {
            welcome: Welcome { log, record_bytes_max: 9, segment_bytes: 99, cleanup },
        },
        Response::Working,
        Response::Failed { error: error() },
        Response::Appended { base: Some(3), results },
        Response::Synced { segment: 1, byte: 4096 },
        Response::Enlisted { enlisted: Enlisted::new(ProducerId::new(1), epoch, 3) },
        Response::Claimed { claim: Some((epoch, progress())) },
        Response::Committed { results: commits },
        Response::Progress { progress: Some(progress()) },
        Response::Done,
        Response::Keys { keys: vec![Key { subscription: "billing".into(), log, partition }] },
        Response::Subscriptions { states: vec![state] },
        Response::Trimmed { trimmed },
        Response::Producers { names: vec!["orders".to_owned()] },
        Response::Forgotten { existed: true },
        Response::Granted { partitions: holder().partitions, is_idle: false },
        Response::Reassigned,
        Response::Members {
            leased: vec![(holder(), Duration::from_secs(1))],
            local: vec![LocalMember {
                subscription: "billing".to_owned(),
                name: "web-1:7".to_owned(),
                process: 7,
                partitions: vec![(log, Partition::new(1))],
            }],
        },
    ];
    responses.iter().map(frame).collect()
}

fn round_trip<M: Message>(frames: &[Vec<u8>]) {
    for bytes in frames {
        for length in 0..bytes.len() {
            assert!(matches!(decode::<M>(&bytes[..length], BYTES_MAX), Ok(None)));
        }
        let decoded = decode::<M>(&bytes.repeat(2), BYTES_MAX).unwrap().unwrap();
        assert_eq!((decoded.id, decoded.bytes, &frame(&decoded.message)), (7, bytes.len(), bytes));
    }
}

#[test]
fn every_message_survives_a_round_trip_and_a_prefix_is_incomplete() {
    round_trip::<Request>(&requests());
    round_trip::<Response>(&responses());
}

#[test]
fn an_error_keeps_its_kind_message_and_context() {
    for error in [error(), Error::new(ErrorKind::Closed, "wait")] {
        let decoded = decode::<Error>(&frame(&error), BYTES_MAX).unwrap().unwrap().message;
        assert_eq!(format!("{decoded:?}"), format!("{error:?}"));
        assert_eq!((decoded.group(), decoded.offset()), (error.group(), error.offset()));
    }
}

#[test]
fn each_record_keeps_whether_it_is_serial() {
    let keyless = Record::from_parts(None, None, Headers::EMPTY, None);
    let flags = [true, false, true];
    let records = Vec::from(flags.map(|is_serial| keyless.clone().with_serial(is_serial)));
    let decoded = decode::<Vec<Record>>(&frame(&records), BYTES_MAX).unwrap().unwrap().message;
    assert_eq!(Vec::from_iter(decoded.iter().map(Record::is_serial)), flags);
}

#[test]
fn the_handshake_has_a_fixed_encoding() {
    let mut expected = vec![45, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0];
    expected.extend(b"PROCSOCK\x03\0\0\0");
    expected.extend([1, 2, u64::MAX].iter().flat_map(|number| number.to_le_bytes()));
    assert_eq!(requests()[0], expected);
}

#[test]
fn an_oversized_frame_or_list_is_refused() {
    let refused = decode::<Request>(&[0xff; 4], BYTES_MAX).unwrap_err();
    assert_eq!(refused, BadFrame::TooLarge { bytes: u32::MAX as usize, bytes_max: BYTES_MAX });
    let records = vec![(Partition::new(0), Record::new("", "")); APPEND_RECORDS_MAX + 1];
    let append = Append { generation: 0, durability: None, stamp: None, records };
    let refused = decode::<Request>(&frame(&Request::Append { append }), usize::MAX).unwrap_err();
    assert_eq!(refused, BadFrame::Malformed);
}

fn fuzz<M: Message>(frames: Vec<Vec<u8>>) {
    let repair = |bytes: &mut Vec<u8>| {
        let length = bytes.len().saturating_sub(4) as u32;
        if let Some(prefix) = bytes.first_chunk_mut() {
            *prefix = length.to_le_bytes();
        }
    };
    procession_fuzz::Fuzzer::new(frames).repair(repair).run(|input: &[u8]| {
        let Ok(Some(decoded)) = decode::<M>(input, BYTES_MAX) else { return false };
        assert!(decoded.bytes <= input.len());
        assert!(decode::<M>(&frame(&decoded.message), usize::MAX).unwrap().is_some());
        true
    });
}

#[test]
fn fuzz_socket_requests() {
    fuzz::<Request>(requests());
}

#[test]
fn fuzz_socket_responses() {
    fuzz::<Response>(responses());
}
