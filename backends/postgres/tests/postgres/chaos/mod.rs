//! Two producer and three consumer processes are killed at random, while the log is resized and the server crashes.
//!
//! `PROCESSION_KILLS=100` is the long form. `PROCESSION_SEED` repeats the choice of victims, but not the timing.

mod procedures;
mod run;
mod verdict;
mod workers;

use procession_core::Log;

use self::run::{APPLIED, CONSUMERS, PRODUCERS, Run, SENT};
use self::verdict::Verdict;
use crate::support::{Server, number};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs scripts/postgres"]
async fn kills_a_crash_and_resizes_leave_each_committed_record_applied_once_and_in_order() {
    let variable = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let kills = variable("PROCESSION_KILLS").unwrap_or(10);
    let seed = variable("PROCESSION_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("PROCESSION_SEED={seed}");
    let (mut random, server) = (fastrand::Rng::with_seed(seed), Server::start());
    let mut run = Run::start(&server.url).await;

    let (mut victims, mut owners_killed) = (Vec::new(), 0);
    for kill in 0..kills {
        run.advance(random.i64(1..100)).await;
        for (quarter, partitions) in [(1, 7), (3, 3)] {
            if kill == kills * quarter / 4 {
                run.log.resize(partitions).await.unwrap();
            }
        }
        if kill == kills / 2 {
            server.crash();
            run.advance(1).await;
        }
        if victims.is_empty() {
            victims.extend(0..PRODUCERS + CONSUMERS);
            random.shuffle(&mut victims);
        }
        let process = run.replace(victims.pop().unwrap());
        let applied = format!("{APPLIED} WHERE process = {process}");
        owners_killed += u64::from(number(&run.pool, &applied).await > 0);
    }
    run.advance(100).await;
    run.drain().await;

    let verdict = Verdict::read(&run.pool).await;
    let records = number(&run.pool, SENT).await;
    let rolled_back = number(&run.pool, "SELECT last_value FROM rolled_back").await;
    let moved = "SELECT count(DISTINCT (key, partition)) - count(DISTINCT key) FROM applied";
    let moves = number(&run.pool, moved).await;
    println!(
        "records={records} rolled_back={rolled_back} kills={kills} owners_killed={owners_killed} moves={moves} {verdict}"
    );
    assert_eq!(verdict, Verdict::default());
    let restores = number(&run.pool, "SELECT count(*) FROM procession_log_restores").await;
    assert_eq!(restores, 0, "the crash was taken for a restore");
    assert!(rolled_back > 1 && owners_killed > 0 && moves > 0, "the run had too few faults");
}
