//! How position errors from librdkafka affect the run.

use procession_core::{Epoch, ErrorKind, LogId, Partition};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::mocking::MockCluster;
use rdkafka::types::RDKafkaRespErr;

use super::*;
use crate::cluster::{Inquiry, uuid_of};
use crate::group::driver::home::home;
use crate::group::driver::testing::Ear;

const P: PartitionId = PartitionId::new(LogId::new(0), Partition::new(0));

/// A poll loop at offset 100 that the test drives.
fn owner(cluster: &MockCluster<'_, impl rdkafka::ClientContext>) -> (Owner, Arc<Ear>, Claim) {
    let options = KafkaOptions::new(cluster.bootstrap_servers(), "topic".to_owned());
    let (group, topics) = ("group".to_owned(), vec!["topic".to_owned()]);
    let inquiry = Arc::new(Inquiry::new(options.settings.client(&[], &[])).unwrap());
    let (uuids, cluster) = (vec![uuid_of("", "topic", None)], String::new());
    let joining = Joining { options, group, topics, partitions: 1, uuids, cluster, inquiry };
    let (client, feed) = joining.join().unwrap();
    let second = Duration::from_secs(1);
    let out_of_range = OutOfRange::Fail;
    let manner = Manner { out_of_range, session: second, drain_within: second };
    let ear = Arc::new(Ear::default());
    let inlet = (Arc::clone(&ear) as _, home().0);
    let mut owner = Owner::new(client, feed, joining, inlet, Arc::default(), manner);
    let claim = Claim { partition: P, epoch: Epoch::FIRST };
    assert!(owner.readers.start(claim, Offset::new(100)));
    (owner, ear, claim)
}

/// New records would lie below the position and be skipped silently.
#[test]
fn a_log_that_was_cut_and_written_anew_ends_the_run() {
    let cluster = MockCluster::new(1).unwrap();
    let (mut owner, ear, _) = owner(&cluster);
    // The text after an unclean leader election (`rdkafka_offset.c`).
    let reason = "Partition log truncation detected at offset 100: broker end offset is 90";
    let place = Place { topic: "topic".to_owned(), partition: 0, offset: -1001 };
    owner.failed(Code::AutoOffsetReset, reason, Some(&place));
    let Event::Failed(error) = ear.hear() else { panic!("it reads on") };
    assert_eq!((error.kind(), error.offset()), (ErrorKind::NotYetWritten, Some(Offset::new(100))));
    assert!(format!("{error:?}").contains("broker end offset is 90"), "{error:?}");
    // An offset that retention has deleted triggers a watermark lookup instead.
    owner.failed(Code::AutoOffsetReset, "", Some(&Place { offset: 100, ..place }));
    assert_eq!(owner.stalled.len(), 1);
}

#[test]
fn an_end_that_was_true_when_it_was_asked_for_is_not_held_against_what_came_since() {
    let cluster = MockCluster::new(1).unwrap();
    let (mut owner, ear, claim) = owner(&cluster);
    owner.readers.pass(P, Offset::new(150));
    let bounds = |high| Ok((Offset::ZERO, Offset::new(high)));
    owner.out_of_range((claim, Offset::new(100)), bounds(120));
    assert_eq!(owner.readers.position(P), Some((claim, Offset::new(150))));
    // This position really is above the end.
    owner.out_of_range((claim, Offset::new(150)), bounds(149));
    let Event::Failed(error) = ear.hear() else { panic!("it reads on") };
    assert_eq!((error.kind(), error.offset()), (ErrorKind::NotYetWritten, Some(Offset::new(150))));
}

/// The only broker does not know the topic until the member has noticed that.
#[test]
fn a_topic_that_is_not_known_yet_is_read_as_soon_as_it_is() {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("topic", 1, 1).unwrap();
    cluster.topic_error("topic", RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART).unwrap();
    let (mut owner, ear, _) = owner(&cluster);
    owner.desk.open(owner.client.queue());
    let patience = Instant::now() + Duration::from_secs(60);
    let mut until = |is_so: &dyn Fn(&Owner) -> bool| {
        while !is_so(&owner) {
            assert!(Instant::now() < patience, "nothing has come of it");
            assert!(owner.round().is_continue());
        }
    };
    until(&|owner| owner.missing.ask_at().is_some());
    cluster.topic_error("topic", RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).unwrap();
    until(&|owner| owner.standing.ours().contains(&P));
    assert!(matches!(ear.hear(), Event::Assigned(partitions) if partitions == [P]));
}
