//! Warns if the other producers of a topic choose other partitions than `send` would.

use procession::{
    Budget, ConsistentCrc32, Error, Fnv1a, GroupKey, Log, Murmur2, Offset, Partition, Position,
    Router, Want,
};

use crate::output::note;

/// The sample is the newest records of the first partitions that have any.
const RECORDS: u64 = 32;
const PARTITIONS: usize = 8;
const KNOWN: [(&str, &dyn Router); 3] = [
    ("murmur2_random", &Murmur2),
    ("consistent_random", &ConsistentCrc32),
    ("fnv1a_random", &Fnv1a),
];

pub(super) async fn check(log: &impl Log) {
    let info = log.info();
    if info.partitions.get() == 1 {
        return;
    }
    // A producer need not have the right to read.
    let Ok(sample) = sample(log).await else { return };
    let misses = |router: &dyn Router| {
        let route = |key: &GroupKey| router.route(key.as_ref(), info.partitions);
        sample.iter().filter(|(key, partition)| route(key) != partition.get()).count()
    };
    let missed = misses(&*info.router);
    if missed == 0 {
        return;
    }
    let advice = match KNOWN.iter().min_by_key(|(_, router)| misses(*router)) {
        Some((name, router)) if 2 * misses(*router) < missed => {
            format!("pass `-X partitioner={name}`")
        }
        _ => "unless the topic has just grown, set `-X partitioner` as its producers do".to_owned(),
    };
    note(&format!(
        "{missed} of {} recent records of topic {:?} are not in the partition that this command chooses for their key, \
         so its records can overtake them; {advice}",
        sample.len(),
        info.name
    ));
}

async fn sample(log: &impl Log) -> Result<Vec<(GroupKey, Partition)>, Error> {
    let bounds =
        log.ends(Position::Earliest).await?.into_iter().zip(log.ends(Position::End).await?);
    let want = |((start, end), number): ((Offset, Offset), u32)| Want {
        partition: Partition::new(number),
        from: start.max(Offset::new(end.get().saturating_sub(RECORDS))),
        max: Budget::new(RECORDS, 1 << 20),
    };
    let filled = bounds.zip(0..).filter(|((start, end), _)| start < end);
    let mut sample = Vec::new();
    for want in filled.take(PARTITIONS).map(want) {
        for chunk in log.read(&[want], want.max).await? {
            // librdkafka sends an empty key to any partition.
            let keys = chunk.records.iter().filter_map(|it| it.key()).filter(|key| **key != "");
            sample.extend(keys.map(|key| (key.clone(), chunk.partition)));
        }
    }
    Ok(sample)
}
