//! Redrives of dead letters whose key has continued in another partition.

use super::*;

/// The first record of `g1` is a dead letter, or parked and released, in partition 0.
struct Passed {
    site: Site,
    log: MemoryLog,
    policy: fn(MemoryLog) -> Policy,
    /// The payload of each turn of `g1` as it starts, and `end` as it ends.
    turns: Mutex<Vec<String>>,
}

impl Passed {
    fn each() -> [Self; 2] {
        let policies: [fn(MemoryLog) -> Policy; 2] = [Policy::dead_letter, Policy::park];
        policies.map(|policy| {
            let (site, log) = (Site::new(1), MemoryLog::new(1));
            let passed = Self { site, log, policy, turns: Mutex::default() };
            passed.site.backlog(2, 1, &[]);
            passed.site.run_to_end(passed.member(), true);
            passed.site.world.block_on(passed.letters().bypass("g1")).unwrap();
            passed
        })
    }

    fn letters(&self) -> Letters {
        Letters::new(self.log.clone())
    }

    fn member(&self) -> ConsumerBuilder {
        self.site.member().on_exhausted((self.policy)(self.log.clone()))
    }

    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        self.turns.lock().unwrap().push(String::from_utf8_lossy(turn.payload()).into_owned());
        self.site.world.sleep(ms(10_000)).await;
        self.turns.lock().unwrap().push("end".to_owned());
        Ok(())
    }

    async fn resize(&self) {
        self.site.log.resize(2).await.unwrap();
        self.site.world.sleep(ms(2_000)).await;
    }

    async fn send(&self) {
        self.site.send(1..2, 1..2).await;
        self.site.world.sleep(ms(2_000)).await;
    }

    async fn redrive(&self) {
        assert_eq!(self.letters().redrive("g1").await.unwrap(), 1);
        self.site.world.sleep(ms(2_000)).await;
    }

    /// Runs two members during `script`.
    fn with_two_members(&self, script: impl AsyncFnOnce()) {
        run_during(
            &self.site.world,
            self.member(),
            |turn| self.handle(turn),
            async |_| {
                let second = self.member().build().unwrap();
                let handle = second.handle();
                let script = async {
                    script().await;
                    self.site.world.sleep(ms(30_000)).await;
                    handle.request_shutdown();
                };
                join(second.run_local(|turn| self.handle(turn)), script).await.0.unwrap();
            },
        );
    }
}

#[test]
fn a_redrive_does_not_overlap_its_key_in_the_new_partition() {
    for steps in [["resize", "send", "redrive"], ["resize", "redrive", "send"]] {
        for passed in Passed::each() {
            let script = async |_: &_| {
                for step in steps {
                    match step {
                        "resize" => passed.resize().await,
                        "send" => passed.send().await,
                        _ => passed.redrive().await,
                    }
                }
                passed.site.world.sleep(ms(30_000)).await;
            };
            run_during(&passed.site.world, passed.member(), |turn| passed.handle(turn), script);
            let [first, second] = if steps[1] == "send" { ["1", "0"] } else { ["0", "1"] };
            assert_eq!(*passed.turns.lock().unwrap(), [first, "end", second, "end"]);
        }
    }
}

#[test]
fn a_key_that_moves_during_its_redrive_waits_for_it_in_any_member() {
    for passed in Passed::each() {
        passed.with_two_members(async || {
            passed.redrive().await;
            passed.resize().await;
            passed.send().await;
        });
        assert_eq!(*passed.turns.lock().unwrap(), ["0", "end", "1", "end"]);
    }
}

#[test]
fn a_redrive_is_refused_while_another_member_has_its_key() {
    for passed in Passed::each() {
        passed.with_two_members(async || {
            passed.resize().await;
            passed.send().await;
            passed.redrive().await;
        });
        assert_eq!(*passed.turns.lock().unwrap(), ["1", "end"]);
        let warnings = passed.site.warnings.lock().unwrap().clone();
        let why = "not redriven: a resize has moved its key to partition 1";
        assert!(warnings.iter().any(|it| it.to_string().contains(why)), "{warnings:?}");

        passed.site.world.block_on(passed.redrive());
        assert_eq!(passed.site.run_to_end(passed.member(), false).records_redriven, 1);
    }
}

#[test]
fn a_partition_is_not_handed_over_while_a_redrive_runs_one_of_its_keys() {
    for passed in Passed::each() {
        let script = async |_: &_| {
            passed.resize().await;
            passed.redrive().await;
            passed.send().await;
            let second = passed.member().build().unwrap();
            let handle = second.handle();
            let stop = async {
                passed.site.world.sleep(ms(30_000)).await;
                handle.request_shutdown();
            };
            join(second.run_local(|turn| passed.handle(turn)), stop).await.0.unwrap();
        };
        run_during(&passed.site.world, passed.member(), |turn| passed.handle(turn), script);
        assert_eq!(*passed.turns.lock().unwrap(), ["0", "end", "1", "end"]);
    }
}
