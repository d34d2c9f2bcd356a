//! Settings from TOML and from the environment.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use procession::membership::{Inlet, Membership, Seat, Subscription};
use procession::{ConsumerBuilder, Error, ErrorKind, Failure, Policy, Retry, TenantLimits};
use procession_core::ConsumerSettings;
use procession_memory::MemoryLog;

use crate::common::{ms, run_during};
use crate::support::{Virtual, fill};

/// A consumer of ten keys with one record each.
fn builder(world: &Virtual) -> ConsumerBuilder {
    let log = MemoryLog::new(1);
    world.block_on(fill(log.clone(), (0..10).map(|key| (format!("k{key}"), "0".to_owned()))));
    log.subscribe("test").runtime(world.clone()).workers(1).until_end()
}

fn toml(text: &str) -> ConsumerSettings {
    toml::from_str(text).unwrap()
}

#[test]
fn toml_and_the_environment_give_the_same_settings() {
    let all = [
        ("concurrency", "64"),
        ("workers", "2"),
        ("turns_per_second", "500"),
        ("isolated_groups_max", "16"),
        ("turn_timeout", "\"30s\""),
        ("group_interval", "\"5ms\""),
        ("commit_every", "\"1s\""),
        ("drain_within", "\"1m 30s\""),
        ("budget_records", "1000"),
        ("budget_bytes", "1048576"),
        ("retry_attempts", "3"),
        ("retry_for", "\"unlimited\""),
        ("retry_initial", "\"1s\""),
        ("retry_max", "\"1m\""),
        ("circuit_breaker", "true"),
        ("circuit_breaker_min_groups", "5"),
        ("circuit_breaker_probe_every", "\"1s\""),
        ("circuit_breaker_give_up_after", "\"1h\""),
        ("tenant_weight", "2"),
        ("tenant_concurrency", "20"),
        ("tenant_turns_per_second", "100"),
        ("tenant_turns_per_second", "0.5"),
        ("tenant_burst", "5"),
        ("tenant_shared", "true"),
        ("start", "\"2027-01-31T12:00:00Z\""),
        ("out_of_range", "\"earliest\""),
        ("absent_key", "\"serial\""),
    ];
    for (key, value) in all {
        let variable = (format!("APP_{}", key.to_uppercase()), value.replace('"', ""));
        let from_environment: ConsumerSettings =
            envy::prefixed("APP_").from_iter([variable]).unwrap();
        assert_eq!(from_environment, toml(&format!("{key} = {value}")));
        assert_ne!(from_environment, ConsumerSettings::default());
    }
}

/// Kafka derives `max.poll.interval.ms` and its own deadline for a handoff from the subscription.
#[test]
fn the_membership_learns_the_drain_limit_of_the_settings() {
    struct Refusing;
    #[async_trait::async_trait]
    impl Membership for Refusing {
        async fn join(&self, to: &Subscription, _: Arc<dyn Inlet>) -> Result<Box<dyn Seat>, Error> {
            Err(Error::new(ErrorKind::Closed, format!("join with {:?}", to.drain_within)))
        }
    }
    let world = Virtual::new();
    let builder = builder(&world).membership(Refusing).settings(&toml("drain_within = '8m'"));
    let error = world.block_on(builder.run(|_| async { Ok::<_, Failure>(()) })).unwrap_err();
    assert!(error.to_string().contains("Some(480s)"), "{error}");
}

#[test]
fn an_unknown_key_or_a_bad_value_is_an_error() {
    for (text, expected) in [
        ("concurency = 4", "unknown field `concurency`"),
        ("turn_timeout = \"30\"", "expected a duration such as"),
        ("turn_timeout = 30", "expected a string"),
        ("start = \"oldest\"", "expected \"earliest\", \"latest\" or a time"),
        ("concurrency = -1", "concurrency"),
        ("tenant_turns_per_second = -1", "expected turns per second"),
        ("tenant_turns_per_second = nan", "expected turns per second"),
        ("tenant_limits_of.acme.rate = 1", "unknown field `rate`"),
    ] {
        let error = toml::from_str::<ConsumerSettings>(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let misspelt = [("APP_CONCURENCY".to_owned(), "4".to_owned())];
    let error = envy::prefixed("APP_").from_iter::<_, ConsumerSettings>(misspelt).unwrap_err();
    assert!(error.to_string().contains("unknown field `concurency`"), "{error}");
    let refused = builder(&Virtual::new()).settings(&toml("concurrency = 0")).build();
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Config);
}

#[test]
fn a_setting_replaces_only_its_own_value() {
    for (text, expected) in [("", 5), ("concurrency = 2", 2), ("turn_timeout = \"1h\"", 5)] {
        let (world, running, most) = (Virtual::new(), Cell::new(0), Cell::new(0));
        let run = builder(&world).concurrency(5).settings(&toml(text)).run_local(async |_| {
            running.set(running.get() + 1);
            most.set(most.get().max(running.get()));
            world.sleep(ms(10)).await;
            running.set(running.get() - 1);
            Ok::<_, Failure>(())
        });
        assert_eq!((world.block_on(run).unwrap().records_done, most.get()), (10, expected));
    }
}

#[test]
fn retry_settings_replace_the_limits_and_keep_the_rest() {
    let cases: [(&str, &[u128]); 4] = [
        ("", &[0, 100]),
        ("retry_attempts = 4\nretry_max = \"250ms\"", &[0, 100, 300, 550]),
        ("retry_for = \"1s\"", &[0, 100, 300, 700, 1000]),
        ("retry_initial = \"2s\"", &[0, 2000]),
    ];
    for (text, expected) in cases {
        let (world, attempts) = (Virtual::new(), RefCell::new(Vec::new()));
        let builder = builder(&world).retry(Retry::exponential().attempts(2).without_jitter());
        let run = builder.settings(&toml(text)).run_local(async |turn: procession::Turn| {
            if turn.offset().get() > 0 {
                return Ok(());
            }
            attempts.borrow_mut().push(world.elapsed());
            Err(Failure::transient("not yet"))
        });
        assert_eq!(world.block_on(run).unwrap_err().kind(), ErrorKind::Exhausted);
        let attempts = attempts.take();
        let since_first: Vec<_> =
            attempts.iter().map(|at| (*at - attempts[0]).as_millis()).collect();
        assert_eq!(since_first, expected, "{text}");
    }
}

#[test]
fn tenant_limits_and_the_breaker_come_from_settings() {
    let settings = toml(
        "circuit_breaker_give_up_after = '1m'
         tenant_turns_per_second = 0.5
         tenant_limits_of.k0 = { turns_per_second = 100, shared = true }",
    );
    let (world, none) = (Virtual::new(), TenantLimits::new());
    let builder = builder(&world).tenant("key", |key| Some(key.clone())).on_exhausted(Policy::Skip);
    let builder = builder.tenant_limits(none.concurrency(3)).tenant_limits_of("k0", none.weight(2));
    let handler = async |_| Err(Failure::unavailable("503"));
    let summary = run_during(&world, builder.settings(&settings), handler, async |handle| {
        world.sleep(ms(59_000)).await;
        let tenants = handle.status().await.tenants;
        let limits = |name: &str| tenants.iter().find(|it| it.name == name).unwrap().limits;
        assert_eq!(limits("k0"), none.concurrency(3).weight(2).turns_per_second(100).shared(true));
        assert_eq!(limits("k1"), none.concurrency(3).turns_per(30, ms(60_000)));
        world.sleep(ms(4_000)).await;
    });
    assert_eq!(summary.records_skipped, 10);
}

#[test]
fn a_zero_in_the_settings_of_tenants_or_the_breaker_is_refused() {
    for text in [
        "tenant_turns_per_second = 0",
        "tenant_limits_of.acme.turns_per_second = 1e-12",
        "circuit_breaker_give_up_after = '0s'",
    ] {
        let builder = builder(&Virtual::new()).tenant("none", |_| None).settings(&toml(text));
        assert_eq!(builder.build().unwrap_err().kind(), ErrorKind::Config, "{text}");
    }
}

#[test]
fn the_json_of_tenant_limits_changes_only_for_new_values() {
    let none = TenantLimits::new();
    for (limits, rest) in [
        (none, r#"null,"burst":null"#),
        (none.turns_per_second(u32::MAX).burst(7), r#"4294967295,"burst":7"#),
        (none.turns_per(1, ms(2_000)).shared(true), r#"0.5,"burst":null,"shared":true"#),
        (none.turns_per(1, ms(60_000)).shared(false), r#"0.016666666,"burst":null,"shared":false"#),
    ] {
        let json = format!(r#"{{"weight":null,"concurrency":null,"turns_per_second":{rest}}}"#);
        assert_eq!(serde_json::to_string(&limits).unwrap(), json);
        assert_eq!(serde_json::from_str::<TenantLimits>(&json).unwrap(), limits);
    }
}
