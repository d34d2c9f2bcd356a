//! Round trips and mutations of every message.

use procession_core::{ErrorKind, Headers, LogId, Partition};

use super::*;
use crate::socket::protocol::{decode, encode};

fn frame(message: &impl Field) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes, 7, message);
    bytes
}

fn round_trip<M: Field>(message: &M) -> M {
    decode(&frame(message), REQUEST_BYTES_MAX).unwrap().unwrap().message
}

fn turn() -> Turn {
    let stored = |offset, record| Stored {
        offset: Offset::new(offset),
        sequence: Some(Sequence::new(offset + 1)),
        log_time: Timestamp::from_millis(5),
        routing: RoutingEpoch::new(2),
        record,
    };
    let records = [
        stored(3, Record::new("k", "v").with_header("h", "1")),
        stored(9, Record::from_parts(None, None, Headers::EMPTY, Some(Timestamp::from_millis(1)))),
    ];
    let partition = PartitionId::new(LogId::new(1), Partition::new(4));
    let (id, claim) =
        (TurnId { index: 1 << 31, generation: 6 }, Claim { partition, epoch: Epoch::FIRST });
    let mut turn = Turn::new(id, claim, NonZeroU32::MAX, records.into_iter().collect());
    turn.set_log(LogUuid::from_u128(8));
    turn.set_lease(NonZeroU64::new(11));
    turn
}

fn failures() -> [Failure; 9] {
    [
        Failure::transient("a").retry_after(Duration::from_secs(3)),
        Failure::unavailable("b"),
        Failure::permanent("c").after_first(2),
        Failure::permanent("c").after_first(0),
        Failure::corrupt("d"),
        Failure::postpone(Duration::from_secs(7)),
        Failure::postpone(Duration::from_secs(7)).after_first(2),
        Failure::postpone(Duration::from_secs(7)).after_first(0),
        Failure::postpone_tenant(Duration::from_secs(7)),
    ]
}

fn from_worker() -> Vec<Vec<u8>> {
    let hello = FromWorker::Hello { magic: MAGIC, version: VERSION, name: "w".to_owned() };
    let outcomes = failures().map(|failure| Outcome::of(Err(failure)));
    let outcomes =
        outcomes.into_iter().chain([Outcome::Done, Outcome::Released, Outcome::panicked("p")]);
    let others = [hello, FromWorker::Ask, FromWorker::Renew, FromWorker::Leave];
    let messages = others.into_iter().chain(outcomes.map(|outcome| FromWorker::Finish { outcome }));
    messages.map(|message| frame(&message)).collect()
}

fn from_server() -> Vec<Vec<u8>> {
    let messages = [
        FromServer::Goodbye { error: Error::new(ErrorKind::Closed, "lease").with_hint("stopped") },
        FromServer::Welcome { lease: Duration::from_secs(10) },
        FromServer::Grant { turn: LeasedTurn(Box::new(turn())) },
        FromServer::Renewed,
        FromServer::Cancel,
        FromServer::Refused,
    ];
    messages.iter().map(frame).collect()
}

#[test]
fn a_turn_and_a_failure_keep_every_field() {
    let decoded = round_trip(&LeasedTurn(Box::new(turn()))).0;
    assert_eq!(format!("{decoded:?}"), format!("{:?}", turn()));
    assert_eq!(decoded.records(), turn().records());
    let fields = |it: &Failure| {
        let kind = (it.is_unavailable(), it.is_postponed(), it.postpones_tenant());
        (format!("{it:?}"), it.delay(), it.records_done(), it.names_record(), kind)
    };
    for failure in failures() {
        let expected = fields(&failure);
        // A wrapped failure keeps its class, as in the consumer's own process.
        let end = round_trip(&Outcome::of(Err(BoxError::from(failure)))).into();
        assert!(matches!(&end, LeaseEnd::Returned(Err(it)) if fields(it) == expected), "{end:?}");
    }
}

#[test]
fn a_long_error_fits_into_a_frame() {
    let outcome = round_trip(&Outcome::of(Err("𝄞".repeat(REQUEST_BYTES_MAX))));
    assert!(
        matches!(outcome, Outcome::Failed { error, .. } if error == "𝄞".repeat(ERROR_CHARS_MAX))
    );
}

#[test]
fn the_handshake_has_a_fixed_encoding() {
    assert_eq!(from_worker()[0], b"\x1a\0\0\0\x07\0\0\0\0\0\0\0\0PROCLEAS\x02\0\0\0\x01\0\0\0w");
}

fn fuzz<M: Field>(frames: Vec<Vec<u8>>) {
    let repair = |bytes: &mut Vec<u8>| {
        let length = bytes.len().saturating_sub(4) as u32;
        if let Some(prefix) = bytes.first_chunk_mut() {
            *prefix = length.to_le_bytes();
        }
    };
    procession_fuzz::Fuzzer::new(frames).repair(repair).run(|input: &[u8]| {
        let Ok(Some(decoded)) = decode::<M>(input, REQUEST_BYTES_MAX) else { return false };
        assert!(decode::<M>(&frame(&decoded.message), usize::MAX).unwrap().is_some());
        true
    });
}

#[test]
fn fuzz_lease_messages_from_a_worker() {
    fuzz::<FromWorker>(from_worker());
}

#[test]
fn fuzz_lease_messages_from_the_server() {
    fuzz::<FromServer>(from_server());
}
