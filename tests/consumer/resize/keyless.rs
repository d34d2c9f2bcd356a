//! Records without a key that were routed just before a resize.

use futures::executor::block_on;
use procession::FileLog;

use super::*;
use crate::support::hooked::Hooked;

/// Tells its producers the partition count from before the resize.
fn outdated(log: &Arc<dyn Log>) -> Hooked<Arc<dyn Log>> {
    let info = log.info();
    Hooked::new(Arc::clone(log)).on_info(move |_| Arc::clone(&info))
}

#[test]
fn a_serial_record_follows_its_group_to_the_new_partition_and_a_spread_one_stays() {
    let folder = tempfile::tempdir().unwrap();
    let last = || Arc::new(router("last", |_, partitions| partitions.get() - 1));
    let options = |name| {
        FileLog::open(folder.path().join(name)).partitions(1).router(last()).segment_bytes(4 << 20)
    };
    let logs: Vec<Arc<dyn Log>> = vec![
        Arc::new(MemoryLog::builder().partitions(1).router(last()).build().unwrap()),
        Arc::new(options("own").open_blocking().unwrap()),
        #[cfg(unix)]
        Arc::new(options("shared").shared().open_blocking().unwrap()),
    ];
    for log in logs {
        let [serial, spread] = [AbsentKey::Serial, AbsentKey::Spread]
            .map(|policy| Producer::builder(outdated(&log)).absent_key(policy).build());
        block_on(log.resize(3)).unwrap();
        let record = || Record::from_parts(None, None, <_>::default(), None);
        let sends = [&serial, &spread, &serial].map(|producer| producer.send(record()));
        let many = block_on(serial.send_many([record()]));
        let receipts = block_on(join_all(sends)).into_iter().chain(many);
        let partitions: Vec<_> = receipts.map(|it| it.unwrap().partition.get()).collect();
        assert_eq!(partitions, [2, 0, 2, 2]);
    }
}
