//! procession as an arm of `measure.py`; with `--slots`, its other executor.
//!
//! No runtime value: turns run inside the future that this thread polls, and `async-io` has its timers.

mod barrier;

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_io::Timer;
use pcbench::{Args, Payload, Probe};
use procession::{Budget, Error, ErrorKind, KafkaLog, Output, Record, Retry, Slots, Turn};

use crate::barrier::Batches;

fn main() -> Result<(), Error> {
    let args = Arc::new(Args::parse(std::env::args().skip(1)));
    let probe: &Probe = Box::leak(Box::new(Probe::new(&args)));
    async_io::block_on(async {
        let mut options = KafkaLog::connect(args.need("brokers"), args.need("topic"));
        for (name, value) in args.client() {
            options = options.set(name, value);
        }
        let log = options.await?;
        // Commits come when they come by default, whatever interval the others are given.
        let mut consumer =
            log.subscribe(args.need("group")).concurrency(args.num("concurrency", 100) as usize);
        let name = if args.has("slots") { "procession-slots" } else { "procession" };
        let name = if args.has("exactly-once") { "procession-exactly-once" } else { name };
        let mut output = None;
        if let Some(topic) = args.get("output") {
            let log = KafkaLog::connect(args.need("brokers"), topic).await?;
            consumer = consumer.output(output.insert(Output::new(log)));
        }
        if args.has("exactly-once") {
            consumer = consumer.exactly_once();
        }
        let has_bound = args.has("slots") && !args.has("default-slots");
        let batches = (has_bound && args.num("work-us", 0) > 0).then(Batches::default);
        if let Some(batches) = &batches {
            consumer = consumer.executor(batches.executor());
        } else if args.has("slots") {
            consumer = consumer.executor(Slots::default());
        }
        if let Some(records) = args.get("budget") {
            let records = records.parse().expect("--budget: a number of records");
            consumer = consumer.budget(Budget::new(records, 64 << 20));
        }
        // The slow key fails for so long, again and again, instead of being slow.
        let failing = Duration::from_secs(args.num("failing-s", 0) as u64);
        let consumer = consumer.retry(Retry::exponential().attempts(1000)).build()?;
        let handle = consumer.handle();
        let flags = Arc::clone(&args);
        // The probe says when it is over; nothing else of ours looks at a clock.
        let over = async move {
            while !probe.over(&flags, name) {
                Timer::after(Duration::from_millis(2)).await;
            }
            handle.shutdown().await;
        };
        let begun = Instant::now();
        let run = consumer.run(move |turn: Turn| {
            let output = output.clone();
            async move {
                if !failing.is_zero()
                    && Payload::read(turn.payload()).key == 0
                    && begun.elapsed() < failing
                {
                    return Err(Error::new(ErrorKind::Unavailable, "handle the record that fails"));
                }
                let begun = probe.begin(turn.payload());
                match begun.work {
                    None => std::future::pending().await,
                    Some(work) if work.is_zero() => {}
                    Some(work) => drop(Timer::after(work).await),
                }
                if let Some((output, key)) = output.zip(turn.group()) {
                    let emitted =
                        turn.emit(&output, Record::new(key.clone(), turn.payload().to_vec()));
                    emitted.expect("the output topic accepts the record");
                }
                probe.end(begun);
                Ok::<_, Error>(())
            }
        });
        let (summary, ()) = futures_lite::future::zip(run, over).await;
        let line = probe.line(name);
        println!(
            "{line}{}",
            batches.map(|batches| batches.fields(&args, &line)).unwrap_or_default()
        );
        summary.map(drop)
    })
}
