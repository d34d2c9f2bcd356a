//! The JSON form of the status, which scripts and dashboards rely on.

use futures::executor::block_on;
use procession::{Failure, MemoryLog, Policy, Record};
use serde_json::json;

#[test]
fn the_status_serializes_with_plain_numbers_and_keeps_binary_keys() {
    let log = MemoryLog::new(1);
    for key in [&b"<b>"[..], &[0xff, 0]] {
        block_on(log.producer().send(Record::new(key.to_vec(), "secret"))).unwrap();
    }
    let consumer =
        log.subscribe("billing").member_name("web-1").on_exhausted(Policy::Block).build().unwrap();
    let handle = consumer.handle();
    let run = consumer.run(|_| async { Err::<(), _>(Failure::permanent("closed")) });
    let inspect = async {
        std::future::poll_fn(|cx| {
            cx.waker().wake_by_ref();
            if handle.counts().groups_blocked == 2 {
                std::task::Poll::Ready(())
            } else {
                std::task::Poll::Pending
            }
        })
        .await;
        handle.pause();
        let found = (handle.status().await, handle.explain_group("<b>").await.unwrap());
        handle.request_shutdown();
        found
    };
    let (status, group) = block_on(futures::future::join(run, inspect)).1;
    let status = serde_json::to_value(status).unwrap();
    assert_eq!(
        status["health"],
        json!({"live": true, "ready": false, "problems": [{"kind": "paused"}]})
    );
    let owned = json!([{"log": status["partitions"][0]["log"], "partition": 0}]);
    let process = std::process::id();
    assert_eq!(
        status["members"],
        json!([{"name": "web-1", "process": process, "partitions": [0], "owned": owned, "lease_left": 0.0}])
    );
    assert_eq!([&status["member"], &status["oldest"][0]["owner"]], ["web-1"; 2]);
    let partition = &status["partitions"][0];
    assert_eq!([&partition["partition"], &partition["committed"], &partition["lag"]], [0, 0, 2]);
    assert!(partition["oldest_age"].is_f64() && partition["commit_age"].is_f64());
    assert_eq!(
        [&status["oldest"][0]["key"], &status["oldest"][1]["key"]],
        [&json!("<b>"), &json!({"hex": "ff00"})]
    );
    assert_eq!(
        (&status["oldest"][0]["state"], &status["counters"]["groups_blocked"]),
        (&json!("blocked"), &json!(2))
    );
    assert!(
        !serde_json::to_string(&group).unwrap().contains("secret"),
        "payloads are never serialized"
    );
}
