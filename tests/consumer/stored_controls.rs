//! Pauses and limits that are stored for the whole subscription.

#![expect(clippy::future_not_send, reason = "the virtual runtime has one thread")]

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::executor::block_on;
use futures::future::{join, join_all};
use procession::consumer::Control;
use procession::status::HealthProblem;
use procession::{
    Batch, ConsumerBuilder, ErrorKind, Failure, FileLog, GroupCondition, Handle, Log, Partition,
    Record, TenantLimits, Turn, Warning,
};
use procession_memory::MemoryLog;

use crate::common::{ms, run_during};
use crate::logs::{assert_logged, capture};
use crate::support::hooked::{Call, Hooked};
use crate::support::{Virtual, fill};

const SECOND: Duration = Duration::from_secs(1);

/// Keys look like `acme/7`, and a turn takes 10 ms.
struct Site {
    world: Virtual,
    log: MemoryLog,
    controls: MemoryLog,
    is_down: Arc<AtomicBool>,
    warnings: Arc<Mutex<Vec<String>>>,
    started: RefCell<Vec<String>>,
}

impl Site {
    fn new() -> Self {
        let (is_down, warnings, started) = Default::default();
        let (world, log, controls) = (Virtual::new(), MemoryLog::new(6), MemoryLog::new(2));
        Self { world, log, controls, is_down, warnings, started }
    }

    fn builder(&self) -> ConsumerBuilder {
        let (is_down, warnings) = (Arc::clone(&self.is_down), Arc::clone(&self.warnings));
        let is_down = move || is_down.load(Ordering::SeqCst);
        let controls = Hooked::new(self.controls.clone());
        with_tenants(self.log.subscribe("test"))
            .runtime(self.world.clone())
            .workers(1)
            .controls(controls.fail_if(Call::Ends, ErrorKind::Unavailable, is_down))
            .on_warning(move |warning| {
                if let Warning::ControlsUnread { error, .. } = warning {
                    warnings.lock().unwrap().push(error.clone());
                }
            })
    }

    async fn send(&self, tenant: &str, keys: usize) {
        fill(self.log.clone(), (0..keys).map(|n| (format!("{tenant}/{n}"), String::new()))).await;
    }

    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        self.started.borrow_mut().push(turn.group().unwrap().to_string());
        self.world.sleep(ms(10)).await;
        Ok(())
    }

    fn started(&self, prefix: &str) -> usize {
        self.started.borrow().iter().filter(|key| key.starts_with(prefix)).count()
    }

    fn run(&self, builder: ConsumerBuilder, script: impl AsyncFnOnce(&Handle)) {
        run_during(&self.world, builder, |turn| self.handle(turn), script);
    }

    fn run_three(&self, script: impl AsyncFnOnce(&[Handle; 3])) {
        let consumers = [(); 3].map(|()| self.builder().build().unwrap());
        let handles = consumers.each_ref().map(procession::Consumer::handle);
        let runs = join_all(consumers.map(|it| it.run_local(|turn| self.handle(turn))));
        let script = async {
            self.world.sleep(2 * SECOND).await;
            script(&handles).await;
            handles.iter().for_each(Handle::request_shutdown);
        };
        for result in self.world.block_on(join(runs, script)).0 {
            result.unwrap();
        }
    }
}

fn with_tenants(builder: ConsumerBuilder) -> ConsumerBuilder {
    builder.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
}

fn pause(tenant: &'static str) -> Control {
    Control::PauseTenant(tenant.into())
}

fn resume(tenant: &'static str) -> Control {
    Control::ResumeTenant(tenant.into())
}

#[test]
fn stored_pauses_reach_all_members_and_outlast_their_restart() {
    let site = Site::new();
    site.run_three(async |handles| {
        assert!(handles[0].store_control(pause("acme")).await.unwrap());
        assert!(!handles[1].store_control(pause("acme")).await.unwrap());
        assert!(handles[1].store_control(Control::PauseGroup("other/3".into())).await.unwrap());
        site.world.sleep(SECOND).await;
        join(site.send("acme", 50), site.send("other", 50)).await;
        site.world.sleep(10 * SECOND).await;
    });
    assert_eq!((site.started("acme"), site.started("other")), (0, 49));
    site.run_three(async |handles| {
        assert_eq!((site.started("acme"), site.started("other")), (0, 49));
        let expected = vec![Control::PauseGroup("other/3".into()), pause("acme")];
        assert_eq!(handles[2].status().await.controls, Some(expected));
        let explained = join_all(handles.iter().map(|it| it.explain_group("acme/1"))).await;
        let mut explained = explained.into_iter().flat_map(Result::unwrap);
        assert!(explained.any(|it| it.state == GroupCondition::Paused));

        handles[2].store_control(resume("acme")).await.unwrap();
        handles[0].store_control(Control::ResumeGroup("other/3".into())).await.unwrap();
        site.world.sleep(2 * SECOND).await;
        assert_eq!((site.started("acme"), site.started("other")), (50, 50));
        assert_eq!(handles[1].status().await.controls, Some(vec![]));
    });
}

#[test]
fn a_member_that_takes_over_at_once_knows_the_pause() {
    let site = Site::new();
    site.run_three(async |handles| {
        // The other members load this, and then wait before their next load.
        handles[0].store_control(pause("other")).await.unwrap();
        site.world.sleep(ms(1)).await;
        handles[0].store_control(pause("acme")).await.unwrap();
        handles[1].store_control(pause("acme")).await.unwrap();
        let unaware = handles[2].status().await.partitions;
        let is_elsewhere =
            |key: &String| unaware.iter().all(|it| it.partition.number() != route(&site.log, key));
        let keys = (0..50).map(|n| format!("acme/{n}")).filter(is_elsewhere);
        fill(site.log.clone(), keys.map(|key| (key, String::new()))).await;
        handles[..2].iter().for_each(Handle::request_shutdown);
        site.world.sleep(10 * SECOND).await;
        assert_eq!(handles[2].status().await.partitions.len(), 6);
    });
    assert_eq!(site.started("acme"), 0);
}

fn route(log: &MemoryLog, key: &str) -> u32 {
    let info = log.info();
    info.router.route(key.as_bytes(), info.partitions)
}

#[test]
fn a_stored_pause_and_that_of_a_handle_each_need_their_own_resume() {
    let site = Site::new();
    site.run(site.builder(), async |handle| {
        handle.store_control(pause("stored")).await.unwrap();
        assert!(handle.pause_tenant("stored").unwrap() && handle.resume_tenant("stored").unwrap());
        handle.pause_tenant("own").unwrap();
        handle.store_control(pause("own")).await.unwrap();
        handle.store_control(resume("own")).await.unwrap();
        join(site.send("stored", 5), site.send("own", 5)).await;
        site.world.sleep(5 * SECOND).await;
        assert_eq!(site.started(""), 0);
    });
    site.run(site.builder(), async |_| site.world.sleep(5 * SECOND).await);
    assert_eq!((site.started("stored"), site.started("own")), (0, 5));
}

#[test]
fn stored_limits_override_the_configured_ones_until_they_are_removed() {
    let site = Site::new();
    let configured = TenantLimits::new().weight(2).turns_per_second(10);
    let builder = || site.builder().tenant_limits_of("acme", configured);
    let limit = |limits| Control::LimitTenant("acme".into(), limits);
    site.run(builder(), async |handle| {
        handle.store_control(limit(TenantLimits::new().turns_per_second(100))).await.unwrap();
    });
    site.run(builder(), async |handle| {
        site.send("acme", 5_000).await;
        site.world.sleep(10 * SECOND).await;
        assert!((950..=1_010).contains(&site.started("acme")), "{}", site.started("acme"));
        assert_eq!(handle.status().await.tenants[0].limits, configured.turns_per_second(100));
        handle.store_control(limit(TenantLimits::new())).await.unwrap();
        assert_eq!(handle.status().await.tenants[0].limits, configured);
    });
}

#[test]
fn without_its_controls_a_starting_member_waits_and_a_running_one_keeps_them() {
    let site = Site::new();
    site.run(site.builder(), async |handle| _ = handle.store_control(pause("acme")).await.unwrap());
    site.is_down.store(true, Ordering::SeqCst);
    site.run(site.builder(), async |handle| {
        join(site.send("acme", 5), site.send("other", 5)).await;
        site.world.sleep(20 * SECOND).await;
        assert_eq!((site.started(""), site.warnings.lock().unwrap().len()), (0, 1));
        assert_eq!(handle.health().problems, [HealthProblem::Joining]);
        site.is_down.store(false, Ordering::SeqCst);
        site.world.sleep(5 * SECOND).await;
        assert_eq!((site.started("acme"), site.started("other")), (0, 5));

        site.is_down.store(true, Ordering::SeqCst);
        let removal = Record::new("test tenant acme", "").with_payload(None);
        site.controls.append(Batch::one(Partition::new(0), removal)).await;
        site.send("other", 5).await;
        site.world.sleep(20 * SECOND).await;
        assert_eq!((site.started("acme"), site.started("other")), (0, 10));
        assert_eq!(site.warnings.lock().unwrap().len(), 2);
        assert!(handle.store_control(pause("other")).await.is_err());
        site.is_down.store(false, Ordering::SeqCst);
        site.world.sleep(2 * SECOND).await;
        assert_eq!(site.started("acme"), 5);
    });
}

#[test]
fn a_control_of_a_newer_release_is_reported_once_and_changes_nothing() {
    let site = Site::new();
    site.run(site.builder(), async |handle| {
        handle.store_control(pause("acme")).await.unwrap();
        for (key, value) in [("test tenant acme", "slowed"), ("other tenant b", "paused")] {
            site.controls.append(Batch::one(Partition::new(0), Record::new(key, value))).await;
            site.world.sleep(2 * SECOND).await;
        }
        assert_eq!(handle.status().await.controls, Some(vec![pause("acme")]));
    });
    let expected = "\"tenant acme: slowed\" needs a newer release, and is ignored";
    assert_eq!(*site.warnings.lock().unwrap(), [expected]);
}

#[test]
fn bad_controls_and_unsuitable_logs_are_refused() {
    let site = Site::new();
    let refusal = |builder: ConsumerBuilder, control| {
        let consumer = builder.build().unwrap();
        block_on(consumer.handle().store_control(control)).unwrap_err().kind()
    };
    let zero = Control::LimitTenant("acme".into(), TenantLimits::new().turns_per_second(0));
    assert_eq!(refusal(site.builder(), zero), ErrorKind::Config);
    assert_eq!(
        refusal(site.builder(), Control::PauseGroup(vec![0; 4097].into())),
        ErrorKind::Config
    );
    let plain = || site.log.subscribe("test");
    assert_eq!(refusal(plain().controls(site.controls.clone()), pause("a")), ErrorKind::Config);
    assert_eq!(refusal(with_tenants(plain()), pause("a")), ErrorKind::Unsupported);
    let ends = block_on(site.controls.ends(procession::Position::End)).unwrap();
    assert!(ends.iter().all(|end| end.get() == 0));

    let folder = tempfile::tempdir().unwrap();
    let options = FileLog::open(folder.path()).segment_bytes(4 << 20).retain_for(3600 * SECOND);
    for builder in
        [plain().controls(site.log.clone()), plain().controls(options.open_blocking().unwrap())]
    {
        assert_eq!(builder.build().unwrap_err().kind(), ErrorKind::Config);
    }
}

#[test]
fn a_file_log_keeps_controls_in_its_backup_and_removes_them_with_the_subscription() {
    let folder = tempfile::tempdir().unwrap();
    let open = |name| FileLog::open(folder.path().join(name)).segment_bytes(4 << 20);
    let stored = async |log: &FileLog, name| {
        let consumer = with_tenants(log.subscribe(name)).build().unwrap();
        consumer.handle().refresh_controls().await.map(|()| consumer.handle().stored_controls())
    };
    block_on(Box::pin(async {
        let log = open("log").await.unwrap();
        let consumer = with_tenants(log.subscribe("a/b")).until_end().build().unwrap();
        consumer.handle().store_control(pause("line\none")).await.unwrap();
        consumer.run(|_| async { Ok::<_, Failure>(()) }).await.unwrap();
        log.backup(folder.path().join("copy")).await.unwrap();
        log.remove_subscription("a/b").await.unwrap();
        assert_eq!(stored(&log, "a/b").await.unwrap(), Some(vec![]));

        let copy = open("copy").await.unwrap();
        assert_eq!(stored(&copy, "a/b").await.unwrap(), Some(vec![pause("line\none")]));
        assert_eq!(stored(&copy, "other").await.unwrap(), Some(vec![]));

        let files = std::fs::read_dir(copy.path()).unwrap().map(|it| it.unwrap().path());
        let file = files.into_iter().find(|it| it.to_string_lossy().contains("controls-")).unwrap();
        let text = std::fs::read_to_string(&file).unwrap();
        assert_eq!(text, "procession controls 1\ntenant line%0Aone\tpaused\nend\n");
        std::fs::write(&file, &text[..22]).unwrap();
        assert_eq!(stored(&copy, "a/b").await.unwrap_err().kind(), ErrorKind::Corrupt);
    }));
}

#[cfg(unix)]
#[tokio::test]
async fn the_primary_of_a_file_log_and_a_shared_handle_follow_each_other() {
    let folder = tempfile::tempdir().unwrap();
    let options = || FileLog::open(folder.path()).segment_bytes(4 << 20);
    let logs = [options().await.unwrap(), options().shared().await.unwrap()];
    let consumers = logs.each_ref().map(|log| with_tenants(log.subscribe("test")).build().unwrap());
    let handles = consumers.each_ref().map(procession::Consumer::handle);
    let runs = join_all(consumers.map(|it| it.run(|_| async { Ok::<_, Failure>(()) })));
    let until = async |holds: &dyn Fn() -> bool| {
        let started = std::time::Instant::now();
        while !holds() {
            assert!(started.elapsed() < 60 * SECOND);
            tokio::time::sleep(ms(10)).await;
        }
    };
    let script = async {
        until(&|| handles.iter().all(|it| it.health().ready)).await;
        for (count, tenant) in (1..).zip(["a", "b", "c", "d"]) {
            handles[count % 2].store_control(pause(tenant)).await.unwrap();
            until(&|| handles.iter().all(|it| it.stored_controls().unwrap().len() == count)).await;
        }
        handles.iter().for_each(Handle::request_shutdown);
    };
    assert!(join(runs, script).await.0.iter().all(Result::is_ok));
}

#[test]
fn until_end_names_the_stored_pauses_that_it_waits_for() {
    let site = Site::new();
    capture();
    site.run(site.builder(), async |handle| {
        handle.store_control(Control::PauseGroup("a/0".into())).await.unwrap();
        handle.store_control(Control::PauseTenant("b".into())).await.unwrap();
    });
    assert_logged(0, &["end_waits"]);
    site.world.block_on(site.send("a", 3));
    site.run(site.builder().until_end(), async |_| site.world.sleep(SECOND).await);
    assert_logged(1, &["end_waits", "key \"a/0\" is paused"]);
    assert_logged(1, &["end_waits", "tenant \"b\" is paused"]);
}
