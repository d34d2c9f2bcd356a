//! SASL/OAUTHBEARER against Kafka's validator for unsigned JWTs.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::executor::block_on;
use procession_core::{Error, ErrorKind, Log, OffsetStore, Position, Record};
use procession_kafka::OAuthToken;

use crate::support::{PATIENCE, topic_name};
use crate::{consume, minimal_topic, promptly, read, secure};

const LIFETIME: Duration = Duration::from_secs(15);

/// The broker rejects a token whose `user` is empty.
fn token(user: &str) -> OAuthToken {
    let expires_at = SystemTime::now() + LIFETIME;
    let seconds = expires_at.duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
    let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
    let claims = URL_SAFE_NO_PAD.encode(format!(r#"{{"sub":"{user}","exp":{seconds:.3}}}"#));
    OAuthToken::new(format!("{header}.{claims}."), expires_at).extension("logicalCluster", "test")
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn every_client_authenticates_and_outlives_its_first_token() {
    let (issued, tokens) = mpsc::channel();
    let topic = topic_name("open-oauth");
    let options = secure(&topic).oauth_token(move || {
        issued.send(Instant::now())?;
        Ok(token("writer"))
    });
    let log = options.clone().create(NonZeroU32::MIN, 1).connect_blocking().unwrap();
    assert!(log.cleanup_policy().retain_for.is_some());
    let (handled, offsets) = mpsc::channel();
    let consumer = log.subscribe(topic.as_str()).build().unwrap();
    let handle = consumer.handle();
    let run = consumer.run(move |turn| {
        handled.send(turn.offset().get()).unwrap();
        async { Ok::<_, Error>(()) }
    });
    let member = thread::spawn(move || block_on(run));
    let use_every_client = |offset| {
        block_on(log.producer().send(Record::new("a", "1"))).unwrap();
        assert_eq!(offsets.recv_timeout(PATIENCE), Ok(offset));
        assert_eq!(block_on(log.ends(Position::End)).unwrap()[0].get(), offset + 1);
        assert!(read(&log).unwrap() > 0);
        assert_eq!(block_on(log.store().list()).unwrap().len(), 1);
    };
    use_every_client(0);
    let all_expired = tokens.try_iter().last().unwrap() + LIFETIME;
    while tokens.recv_timeout(PATIENCE).unwrap() < all_expired {}
    use_every_client(1);
    handle.request_shutdown();
    member.join().unwrap().unwrap();
    assert_eq!(block_on(log.lag(&topic)).unwrap(), [0]);
    assert_eq!(block_on(options.matching()).unwrap().len(), 1);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn credentials_revoked_on_open_connections_are_reported() {
    let revoked = Arc::new(AtomicBool::new(false));
    let is_revoked = Arc::clone(&revoked);
    let provider = move || Ok(token(if is_revoked.load(Ordering::SeqCst) { "" } else { "writer" }));
    let log = secure(&minimal_topic(&[])).oauth_token(provider).connect_blocking().unwrap();
    let producer = log.producer();
    block_on(producer.send(Record::new("a", "1"))).unwrap();
    revoked.store(true, Ordering::SeqCst);
    let error = promptly(async move {
        loop {
            if let Err(error) = producer.send(Record::new("a", "1")).await {
                break error;
            }
        }
    });
    assert!(error.to_string().contains("authentication"), "{error:?}");
    assert_eq!(consume(&log).unwrap_err().kind(), ErrorKind::Denied);
    revoked.store(false, Ordering::SeqCst);
    // A token issued before this point may be cached until a broker has rejected it.
    let deadline = Instant::now() + PATIENCE;
    while let Err(error) = block_on(log.producer().send(Record::new("a", "1"))) {
        assert!(Instant::now() < deadline, "{error:?}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn connecting_reports_why_there_is_no_usable_token() {
    let options = || secure("open-unused");
    for (options, kind, reason) in [
        (options().oauth_token(|| Err("no such role".into())), ErrorKind::Denied, "no such role"),
        (options().oauth_token(|| panic!("a bug")), ErrorKind::Denied, "panicked"),
        (
            options().oauth_token(|| Ok(OAuthToken::new("a", UNIX_EPOCH))),
            ErrorKind::Denied,
            "expired",
        ),
        (options().oauth_token(|| Ok(token(""))), ErrorKind::Denied, "invalid_token"),
        (options().set("sasl.mechanism", "OAUTHBEARER"), ErrorKind::Config, "oauth_token"),
        (
            options().set("sasl.mechanisms", "PLAIN").oauth_token(|| Ok(token("a"))),
            ErrorKind::Config,
            "OAUTHBEARER",
        ),
    ] {
        let error = options.connect_blocking().unwrap_err();
        assert_eq!(error.kind(), kind, "{error:?}");
        assert!(error.to_string().contains(reason), "{error}");
    }
}
