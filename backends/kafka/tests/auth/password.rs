//! A password that changes while a log is connected.

use std::ffi::CString;
use std::ptr;
use std::time::Instant;

use futures::executor::block_on;
use procession_core::{ErrorKind, Record};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, bindings};

use crate::support::{PATIENCE, broker};
use crate::{consume, minimal_topic, promptly, read, scram};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_changed_password_is_reported_by_every_client() {
    // The topic, the user and the subscription share one unique name.
    let name = minimal_topic(&[]);
    set_password(&name, "old");
    let log = scram(&name, &name, "old").connect_blocking().unwrap();
    set_password(&name, "new");
    let send = || {
        let producer = log.producer();
        promptly(async move { producer.send(Record::new("a", "1")).await })
    };
    let error = send().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied, "{error:?}");
    assert!(error.to_string().contains("authentication"), "{error}");
    for error in [
        read(&log).unwrap_err(),
        block_on(log.lag(&name)).unwrap_err(),
        consume(&log).unwrap_err(),
        block_on(scram(&name, &name, "old").matching()).unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::Denied, "{error:?}");
        assert!(error.to_string().contains("authentication"), "{error}");
    }
    // The same log recovers, and the refused record was not stored.
    set_password(&name, "old");
    send().unwrap();
    assert_eq!((read(&log).unwrap(), consume(&log).unwrap()), (1, 1));
}

/// Returns once the broker accepts the password.
#[expect(unsafe_code, reason = "the wrapper has no call for SCRAM credentials")]
fn set_password(name: &str, password: &str) {
    let admin: BaseConsumer =
        ClientConfig::new().set("bootstrap.servers", broker()).create().unwrap();
    let (client, user) = (admin.client().native_ptr(), CString::new(name).unwrap());
    // SAFETY: the client and strings outlive the calls; everything created here is destroyed once.
    unsafe {
        let mut change = bindings::rd_kafka_UserScramCredentialUpsertion_new(
            user.as_ptr(),
            bindings::rd_kafka_ScramMechanism_t::RD_KAFKA_SCRAM_MECHANISM_SHA_256,
            4096,
            password.as_ptr(),
            password.len(),
            ptr::null(),
            0,
        );
        let queue = bindings::rd_kafka_queue_new(client);
        bindings::rd_kafka_AlterUserScramCredentials(client, &mut change, 1, ptr::null(), queue);
        bindings::rd_kafka_event_destroy(bindings::rd_kafka_queue_poll(queue, -1));
        bindings::rd_kafka_queue_destroy(queue);
        bindings::rd_kafka_UserScramCredentialAlteration_destroy(change);
    }
    let deadline = Instant::now() + PATIENCE;
    while let Err(error) = scram(name, name, password).connect_blocking() {
        assert!(Instant::now() < deadline, "{error:?}");
    }
}
