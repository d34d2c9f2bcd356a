use futures::FutureExt;
use procession_core::{LogId, Partition};

use super::*;

fn partition(number: u32) -> PartitionId {
    PartitionId::new(LogId::new(0), Partition::new(number))
}

fn epoch(number: u64) -> Epoch {
    Epoch::new(number).unwrap()
}

/// A tracker in which these partitions are claimed under epoch 5.
fn claimed(partitions: &[u32], now: Instant) -> Ledger {
    let mut ledger = Ledger::default();
    let raises = partitions.iter().map(|number| {
        let (answer, _) = oneshot::channel();
        let (partition, floor) = (partition(*number), Epoch::FIRST);
        let ask = ClaimAsk { partition, floor, start: None, answer };
        Raise { ask, epoch: epoch(5), progress: Progress::default(), topic: None }
    });
    let (id, lines) = ledger.raising(raises.collect(), now);
    assert_eq!(lines.len(), partitions.len());
    ledger.answered(id, |_| Ok(()), now);
    ledger
}

type Answer = oneshot::Receiver<Vec<Committed>>;

fn commit(of: &[(u32, u64)]) -> (CommitAsk, Answer) {
    let (answer, answered) = oneshot::channel();
    let claim = |(number, by): &(u32, u64)| {
        let claim = Claim { partition: partition(*number), epoch: epoch(*by) };
        (claim, Progress::at(Offset::new(9)))
    };
    (CommitAsk { commits: of.iter().map(claim).collect(), answer }, answered)
}

fn words(answer: Answer) -> Vec<&'static str> {
    let answers = answer.now_or_never().expect("it is answered").expect("and not dropped");
    let word = |answer: &Committed| match answer {
        Committed::Done => "done",
        Committed::Fenced(_) => "fenced",
        Committed::Unknown(error) if error.is_retryable() => "unknown",
        _ => "refused",
    };
    answers.iter().map(word).collect()
}

#[test]
fn a_commit_counts_only_once_the_broker_has_answered() {
    let now = Instant::now();
    let mut ledger = claimed(&[0, 1], now);
    let (ask, mut answered) = commit(&[(0, 5), (1, 5)]);
    let (id, lines) = ledger.commit(ask, now).unwrap();
    assert_eq!((lines.len(), lines[0].1), (2, Offset::new(9)));
    assert!(answered.try_recv().unwrap().is_none());
    ledger.answered(id, |of| if of == partition(0) { Ok(()) } else { Err(Code::Fail) }, now);
    assert_eq!(words(answered), ["done", "unknown"]);
}

#[test]
fn an_older_epoch_is_refused_before_anything_is_sent() {
    let now = Instant::now();
    let mut ledger = claimed(&[0], now);
    let (ask, answered) = commit(&[(0, 4)]);
    assert!(ledger.commit(ask, now).is_none());
    assert_eq!(words(answered), ["fenced"]);
}

#[test]
fn what_is_lost_while_a_commit_is_under_way_is_unknown_at_once_and_the_rest_waits() {
    let now = Instant::now();
    let mut ledger = claimed(&[0, 1], now);
    let (ask, answered) = commit(&[(0, 5), (1, 5)]);
    let (id, _) = ledger.commit(ask, now).unwrap();
    ledger.lost(&[partition(1)]);
    ledger.answered(id, |_| Ok(()), now);
    assert_eq!(words(answered), ["done", "unknown"]);

    let (ask, answered) = commit(&[(0, 5)]);
    let (id, _) = ledger.commit(ask, now).unwrap();
    ledger.lost(&[partition(0)]);
    assert_eq!(words(answered), ["unknown"]);
    // A late response changes nothing.
    ledger.answered(id, |_| Ok(()), now);
    let (ask, answered) = commit(&[(0, 5)]);
    assert!(ledger.commit(ask, now).is_none());
    assert_eq!(words(answered), ["unknown"]);
}

#[test]
fn a_claim_that_cannot_be_made_now_is_made_later_and_ends_with_the_partition() {
    let now = Instant::now();
    let mut ledger = Ledger::default();
    let (answer, mut answered) = oneshot::channel();
    ledger.ask(ClaimAsk { partition: partition(0), floor: Epoch::FIRST, start: None, answer }, now);
    let ask = ledger.take_claims(now).pop().unwrap();
    let raise = Raise { ask, epoch: epoch(5), progress: Progress::default(), topic: None };
    let (id, _) = ledger.raising(vec![raise], now);
    ledger.answered(id, |_| Err(Code::CoordinatorNotAvailable), now);
    assert!(answered.try_recv().unwrap().is_none());
    assert!(ledger.take_claims(now).is_empty());
    assert!(ledger.claims_at().unwrap() > now);
    ledger.lost(&[partition(0)]);
    assert_eq!(ledger.claims_at(), None);
    let error = answered.try_recv().unwrap().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Fenced);
}

#[test]
fn an_answer_that_never_comes_is_unknown_in_the_end() {
    let now = Instant::now();
    let mut ledger = claimed(&[0], now);
    let (ask, mut answered) = commit(&[(0, 5)]);
    ledger.commit(ask, now).unwrap();
    ledger.expire(now + ANSWER_WITHIN);
    assert!(answered.try_recv().unwrap().is_none());
    ledger.expire(now + ANSWER_WITHIN + Duration::from_millis(1));
    assert_eq!(words(answered), ["unknown"]);
    assert!(!ledger.is_waiting());
}

#[test]
fn metadata_that_is_too_large_is_no_passing_trouble() {
    let now = Instant::now();
    let mut ledger = claimed(&[0], now);
    let (ask, answered) = commit(&[(0, 5)]);
    let (id, _) = ledger.commit(ask, now).unwrap();
    ledger.answered(id, |_| Err(Code::OffsetMetadataTooLarge), now);
    assert_eq!(words(answered), ["refused"]);
}

#[test]
fn a_topic_that_no_broker_knows_is_missing_only_after_a_while() {
    let now = Instant::now();
    let mut ledger = claimed(&[0], now);
    let mut try_at = |after: u64, answer: Result<(), Code>| {
        let (ask, answered) = commit(&[(0, 5)]);
        let at = now + Duration::from_secs(after);
        let (id, _) = ledger.commit(ask, at).unwrap();
        ledger.answered(id, |_| answer, at);
        words(answered)
    };
    let unknown = Err(Code::UnknownTopicOrPartition);
    assert_eq!(try_at(0, unknown), ["unknown"], "a broker that has just started says so too");
    assert_eq!(try_at(29, unknown), ["unknown"]);
    assert_eq!(try_at(29, Ok(())), ["done"]);
    assert_eq!(try_at(31, unknown), ["unknown"], "counted from the last answer to the contrary");
    assert_eq!(try_at(61, unknown), ["refused"]);
}

#[test]
fn a_claim_that_keeps_failing_is_reported_as_a_transient_error() {
    let (mut ledger, now) = (Ledger::default(), Instant::now());
    let (answer, mut answered) = oneshot::channel();
    ledger.ask(ClaimAsk { partition: partition(0), floor: Epoch::FIRST, start: None, answer }, now);
    for now in [now, now + CLAIM_WITHIN] {
        assert!(answered.try_recv().unwrap().is_none());
        let ask = ledger.take_claims(now).remove(0);
        ledger.claim_again(ask, Code::LeaderNotAvailable, now);
    }
    let error = answered.try_recv().unwrap().unwrap().unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("Leader"), "{error}");
}
