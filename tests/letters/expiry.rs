//! Retention that removes only finished letters, on real backends.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession::dead_letter::Letter;
use procession::{
    Budget, Failure, FileLog, Letters, Log, Offset, Partition, Policy, Position, Record, Turn, Want,
};
use tempfile::TempDir;

/// A source, and a park log that each step opens again.
struct Site {
    folder: TempDir,
    /// `None` for a file log.
    url: Option<String>,
}

impl Site {
    fn new(url: Option<String>) -> Self {
        Self { folder: tempfile::tempdir().unwrap(), url }
    }

    fn with_park_log<T>(&self, expires: bool, work: impl AsyncFnOnce(Arc<dyn Log>) -> T) -> T {
        block_on(async {
            match &self.url {
                #[cfg(feature = "postgres")]
                Some(url) => {
                    let options = procession::PostgresLog::connect(url).partitions(2);
                    let options =
                        if expires { options.retain_for(Duration::ZERO) } else { options };
                    work(Arc::new(options.await.unwrap())).await
                }
                _ => {
                    let options = FileLog::open(self.folder.path().join("parked")).partitions(2);
                    let options =
                        if expires { options.retain_for(Duration::ZERO) } else { options };
                    let log = options.segment_bytes(4 << 20).await.unwrap();
                    log.trim().await.unwrap();
                    let result = work(Arc::new(log.clone())).await;
                    log.close().await.unwrap();
                    result
                }
            }
        })
    }

    /// Sends the payloads, keyed by their first character, and runs a subscription that parks those that end with its
    /// name. Returns what it has done.
    fn run(
        &self,
        subscription: &str,
        expires: bool,
        fails: bool,
        payloads: &[&str],
    ) -> Vec<String> {
        self.with_park_log(expires, async |parked| {
            let options = FileLog::open(self.folder.path().join("source")).partitions(2);
            let log = options.segment_bytes(4 << 20).await.unwrap();
            for payload in payloads {
                let record = Record::new(payload[..1].to_owned(), (*payload).to_owned());
                log.producer().send(record).await.unwrap();
            }
            let (done, warnings) =
                (RefCell::new(Vec::new()), Arc::new(std::sync::Mutex::new(Vec::new())));
            let seen = Arc::clone(&warnings);
            let builder =
                log.subscribe(subscription).on_exhausted(Policy::park(parked)).until_end();
            let builder = builder.on_warning(move |it| seen.lock().unwrap().push(it.to_string()));
            let run = builder.run_local(async |turn: Turn| {
                let payload = String::from_utf8(turn.payload().to_vec()).unwrap();
                if fails && payload.ends_with(subscription) {
                    return Err(Failure::permanent("not yet"));
                }
                done.borrow_mut().push(payload);
                Ok(())
            });
            run.await.unwrap();
            log.close().await.unwrap();
            assert!(
                warnings.lock().unwrap().iter().all(|it| it.contains("not yet")),
                "{warnings:?}"
            );
            done.take()
        })
    }

    fn command(&self, command: impl AsyncFnOnce(Letters) -> u64) -> u64 {
        self.with_park_log(true, async |log| command(Letters::new(log)).await)
    }

    /// The payloads of all letters that can be read, after retention has run.
    fn payloads(&self) -> Vec<String> {
        self.with_park_log(true, async |log| {
            let mut payloads = Vec::new();
            let mut partition = 0;
            while let Some(mut from) =
                log.end(Partition::new(partition), Position::Earliest).await.unwrap()
            {
                loop {
                    let want =
                        Want { partition: Partition::new(partition), from, max: Budget::MAX };
                    // Retention may be running.
                    let Ok(chunks) = log.read(&[want], Budget::MAX).await else {
                        return vec!["?".into()];
                    };
                    let Some(chunk) = chunks.into_iter().find(|it| from < it.next) else { break };
                    let letters = chunk.records.iter().filter_map(Letter::read);
                    payloads.extend(
                        letters.map(|it| String::from_utf8_lossy(it.stored.payload()).into_owned()),
                    );
                    from = chunk.next;
                }
                partition += 1;
            }
            payloads.sort();
            payloads
        })
    }

    /// Waits until only these payloads are left, and checks that further retention keeps them.
    #[track_caller]
    fn expires_to(&self, expected: &[&str]) {
        let (deadline, mut times) = (Instant::now() + Duration::from_secs(60), 0);
        while times < 3 {
            let payloads = self.payloads();
            times = if payloads == expected { times + 1 } else { 0 };
            assert!(Instant::now() < deadline, "{payloads:?} are left instead of {expected:?}");
        }
    }
}

fn finished_letters_expire_and_no_others(site: &Site) {
    // Retention is set later, so no consumer has prepared the log for it.
    site.run("x", false, true, &["a1x", "a2"]);
    site.expires_to(&["a1x", "a2"]);
    site.run("y", true, true, &["b1y", "b2"]);
    site.expires_to(&["a1x", "a2", "b1y", "b2"]);

    // The progress of x refers to its letters until it has run, whatever y does.
    assert_eq!(site.command(async |it| it.discard("a").await.unwrap()), 2);
    site.run("y", true, true, &[]);
    site.expires_to(&["a1x", "a2", "b1y", "b2"]);
    site.run("x", true, true, &[]);
    site.expires_to(&["b1y", "b2"]);

    // Without its progress, the subscription of the letters holds everything.
    site.with_park_log(true, async |log| {
        let store = log.own_store().unwrap();
        for key in store.list_of("procession-letters", &[log.info()]).await.unwrap() {
            if key.log == log.info().uuid {
                store.forget(&key).await.unwrap();
            }
        }
    });
    site.expires_to(&["b1y", "b2"]);

    site.with_park_log(true, async |log| log.resize(3).await.unwrap());
    assert_eq!(site.run("y", true, true, &["b3"]), [""; 0]);
    site.expires_to(&["b1y", "b2", "b3"]);
    assert_eq!(site.command(async |it| it.redrive("b").await.unwrap()), 3);
    assert_eq!(site.run("y", true, false, &[]), ["b1y", "b2", "b3"]);
    // The stopped subscription x holds nothing back, and can start again.
    site.expires_to(&[]);
    assert_eq!(site.run("x", true, true, &["a3"]).len(), 2);
    assert_eq!(site.run("y", true, true, &[]), ["a3"]);
}

#[test]
fn finished_letters_expire_from_a_file_log() {
    finished_letters_expire_and_no_others(&Site::new(None));
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs scripts/postgres"]
fn finished_letters_expire_from_postgres() {
    let server = std::env::var("PROCESSION_POSTGRES").unwrap();
    let url = format!("{server}?log=parked-{}", fastrand::u64(..));
    finished_letters_expire_and_no_others(&Site::new(Some(url)));
}

#[test]
fn retention_removes_letters_that_were_forwarded_to_an_ordinary_log() {
    let (parking, archive) = (Site::new(None), Site::new(None));
    parking.run("x", false, true, &["a1x"]);
    let wants = [0, 1].map(|it| Want {
        partition: Partition::new(it),
        from: Offset::ZERO,
        max: Budget::MAX,
    });
    let chunks =
        parking.with_park_log(false, async |log| log.read(&wants, Budget::MAX).await.unwrap());
    let letter =
        chunks.iter().flat_map(|it| &it.records).find(|it| Letter::read(it).is_some()).unwrap();
    block_on(async {
        let options = FileLog::open(archive.folder.path().join("archive")).segment_bytes(64 << 10);
        let log = options.record_bytes_max(4 << 10).retain_bytes(0).await.unwrap();
        let record = letter.record.clone().with_payload(Some(vec![0; 3000].into()));
        for _ in 0..50 {
            log.producer().send(record.clone()).await.unwrap();
        }
        assert!(log.trim().await.unwrap().earliest.iter().any(|it| *it > Offset::ZERO));
    });
}

#[test]
fn a_finished_letter_that_stays_behind_an_unfinished_one_stays_finished() {
    let site = Site::new(None);
    let keys = ["a", "b", "c", "d"];
    site.run("x", true, true, &["a1x", "b1x", "c1x", "d1x"]);
    // Each discard ends in a segment of its own, which has only records of its partition.
    for key in &keys[1..] {
        site.command(async |it| it.discard(*key).await.unwrap());
        site.run("x", true, true, &[]);
    }
    site.expires_to(&["a1x", "b1x", "c1x", "d1x"]);
    assert_eq!(site.command(async |it| it.redrive_all().await.unwrap()), 1);
    assert_eq!(site.run("x", true, false, &[]), ["a1x"]);
    site.expires_to(&[]);
}
