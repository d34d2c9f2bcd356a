//! One process of a run on a shared log: a producer, a consumer or a resize.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use fastrand::Rng;
use futures::executor::block_on;
use procession_core::{BoxError, Budget, Error, Letters, Log, Producer, Retry};
use procession_file::{FileLog, SubscriptionState};
use procession_ordercheck::Recorder;

use crate::clock;
use crate::merge::member_name;
use crate::sink::Client;
use crate::worker::{
    Ending, Handler, Kind, PolicyPlan, fail, get_ready, record, redrive_letters, run, say,
};

/// The partition count of a new log.
const PARTITIONS: u32 = 4;
/// Records per second of each producer. The consumers handle slightly fewer, so a backlog builds up.
const RATE: f64 = 300.0;
/// A resize waits for this many unfinished records.
const BACKLOG_MIN: u64 = 200;
const POLL_EVERY: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Role {
    Producer,
    Consumer,
    /// A fast consumer that redrives everything, and exits at the end of the log.
    Drain,
    Resize,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[arg(long)]
    log: PathBuf,
    #[arg(long)]
    history: PathBuf,
    #[arg(long)]
    number: u64,
    #[arg(long)]
    seed: u64,
    #[arg(long)]
    sink: SocketAddr,
    #[arg(long)]
    role: Role,
    /// A producer's index, or the new partition count.
    #[arg(long)]
    value: u32,
}

/// Runs until the driver asks for a shutdown, or the work is done.
pub(crate) fn live(args: &Args) -> Result<(), BoxError> {
    let ending = get_ready()?;
    let recorder = Recorder::append_to(&args.history)?.unbuffered().by_clock(clock::now);
    let log = open(&args.log)?;
    let done = Ending::default();
    let result = thread::scope(|scope| {
        scope.spawn(|| {
            while !log.is_primary() {
                if done.wait(POLL_EVERY) {
                    return;
                }
            }
            say("primary");
        });
        let result = match args.role {
            Role::Producer => produce(args, &log, &recorder, &ending),
            Role::Consumer | Role::Drain => consume(args, &log, &recorder, &ending),
            Role::Resize => resize(&log, args.value),
        };
        done.ask();
        result
    });
    if let Err(error) = result {
        fail(format_args!("{error:?}"));
    }
    block_on(log.close())?;
    Ok(recorder.flush()?)
}

/// Small segments, so that the log rolls during takeovers and resizes. Sharing has its default settings.
fn open(path: &Path) -> Result<FileLog, Error> {
    let options = FileLog::open(path).partitions(PARTITIONS).segment_bytes(256 << 10);
    options.round_bytes_max(64 << 10).record_bytes_max(16 << 10).shared().open_blocking()
}

/// No send may fail, because a takeover is invisible to the application.
fn produce(
    args: &Args,
    log: &FileLog,
    recorder: &Recorder,
    ending: &Ending,
) -> Result<(), BoxError> {
    let mut random = Rng::with_seed(args.seed);
    let producer = Producer::builder(log.clone()).observer(recorder.clone()).build();
    while !ending.is_asked() {
        let began = Instant::now();
        let records = random.u64(1..=24);
        let sends: Vec<_> =
            (0..records).map(|_| producer.send(record(args.value.into(), &mut random))).collect();
        for sending in sends {
            block_on(sending).map_err(|error| error.into_parts().1)?;
        }
        ending.wait(Duration::from_secs_f64(records as f64 / RATE).saturating_sub(began.elapsed()));
    }
    Ok(())
}

fn resize(log: &FileLog, partitions: u32) -> Result<(), BoxError> {
    while lag(log)? < BACKLOG_MIN {
        thread::sleep(POLL_EVERY);
    }
    say("resizing");
    block_on(log.resize(partitions))?;
    Ok(())
}

fn consume(
    args: &Args,
    log: &FileLog,
    recorder: &Recorder,
    ending: &Arc<Ending>,
) -> Result<(), BoxError> {
    let parked = open(&args.log.with_file_name("parked"))?;
    let letters = Letters::new(parked.clone());
    if args.role == Role::Drain {
        // The first pass parks records too, so that even a short run has some to redrive.
        let mut parks = true;
        while block_on(letters.redrive_all())? > 0 || lag(log)? > 0 {
            member(args, log, &parked, std::mem::take(&mut parks), recorder, ending)?;
        }
        return Ok(());
    }
    thread::scope(|scope| {
        scope.spawn(|| {
            if let Err(error) = redrive_letters(&letters, args.seed, |time| ending.wait(time)) {
                fail(format_args!("cannot redrive: {error:?}"));
            }
        });
        let result = member(args, log, &parked, true, recorder, ending);
        ending.ask();
        result
    })
}

fn member(
    args: &Args,
    log: &FileLog,
    parked: &FileLog,
    parks: bool,
    recorder: &Recorder,
    ending: &Arc<Ending>,
) -> Result<(), BoxError> {
    let ms = Duration::from_millis;
    let drains = args.role == Role::Drain;
    let mut random = Rng::with_seed(args.seed);
    let sink = Client::connect(args.sink, args.number)?;
    let handler = Handler {
        sink: Arc::new(sink.clone()),
        subscription: Kind::Handlers.name().to_owned(),
        random: Mutex::new(random.fork()),
        slow: ms(if drains { 1 } else { 20 }),
        lagging: ms(if drains { 0 } else { 30 }),
        bad: if parks { PolicyPlan::Park.share() } else { 0 },
        records_blocks: None,
        leaves_effects: None,
    };
    let mut builder = log
        .subscribe(Kind::Handlers.name())
        .circuit_breaker(None)
        .observer(recorder.member(member_name(args.number)))
        .fence(sink)
        .concurrency(if drains { 64 } else { 4 })
        .retry(Retry::exponential().initial(ms(2)).max(ms(50)).attempts(16))
        .seed(random.u64(..));
    if drains {
        builder = builder.until_end();
    } else if random.bool() {
        // The lagging group fills this budget, so it is isolated.
        builder = builder.budget(Budget::new(random.u64(96..256), 1 << 20));
    }
    let builder = PolicyPlan::Park.set(builder, parked.clone());
    let kind = if drains || random.bool() { Kind::Handlers } else { Kind::Streams };
    let (handle, run) = run(kind, builder, Arc::new(handler))?;
    let asked = Arc::clone(ending);
    thread::spawn(move || {
        while !asked.wait(Duration::from_secs(3600)) {}
        handle.request_shutdown();
    });
    Ok(block_on(run)?)
}

fn lag(log: &FileLog) -> Result<u64, Error> {
    Ok(block_on(log.subscriptions())?.iter().map(SubscriptionState::lag).sum())
}
