//! One life: a process that opens the log, sends into it and handles what is in it, until it is
//! killed or asked to end.
//!
//! It says on its standard output what the driver waits for, a line each: `opening`, `open`, `full`
//! (a send was refused for want of room), `ended`. A line `end` on its standard input asks it to end
//! in order; when that input is closed, its driver is gone, and so is it.

mod ending;
pub(crate) mod handle;
mod letters;
mod members;
mod plant;
mod produce;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{BoxError, Letters};
use procession_file::{FileLog, OpenOptions, SubscriptionState};
use procession_ordercheck::Recorder;

pub(crate) use ending::{Ending, PLANNED, fail, get_ready, say};
pub(crate) use handle::{Handler, Sink};
pub(crate) use letters::{CASCADING, PolicyPlan, redrive_all, redrive_letters};
pub(crate) use members::{Kind, run};
pub(crate) use plant::Plant;
pub(crate) use produce::record;
#[cfg(feature = "kafka")]
pub(crate) use {handle::LAGGING, plant::without_order};

/// What a life needs to know.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Life {
    /// The folder of the log.
    #[arg(long)]
    pub(crate) log: PathBuf,
    /// The history of this life; its first line says where it goes on.
    #[arg(long)]
    pub(crate) history: PathBuf,
    /// Which life it is.
    #[arg(long)]
    pub(crate) number: u64,
    /// Of all that is random in it.
    #[arg(long)]
    pub(crate) seed: u64,
    /// Nothing is sent, nobody comes or goes; it ends when all is handled.
    #[arg(long)]
    pub(crate) calm: bool,
    /// Finished segments are removed above so many bytes of log.
    #[arg(long)]
    pub(crate) retain_bytes: Option<u64>,
    /// A bug, to see that it is found.
    #[arg(long)]
    pub(crate) plant: Option<Plant>,
}

/// What all threads of a life share.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) log: FileLog,
    /// What failed permanently.
    pub(crate) letters: FileLog,
    pub(crate) recorder: Recorder,
    pub(crate) life: Life,
    /// Tasks of members that have a runtime.
    pub(crate) tokio: tokio::runtime::Runtime,
    pub(crate) ending: Arc<Ending>,
    full: AtomicBool,
}

/// Partitions of the log: more than members, so that some always move.
const PARTITIONS: u32 = 8;
/// Of the log of letters: fewer, so that some lie beside each other.
const PARTITIONS_OF_LETTERS: u32 = 3;

/// Lives until it is asked to end, or has handled everything.
pub(crate) fn live(life: Life) -> Result<(), BoxError> {
    let ending = get_ready()?;
    let recorder = Recorder::append_to(&life.history)?.unbuffered();
    say("opening");
    let options = small(&life.log).partitions(PARTITIONS);
    let options = match life.retain_bytes {
        Some(bytes) => options.retain_bytes(bytes),
        None => options,
    };
    let log = options.open_blocking()?;
    let letters = life.log.with_file_name("letters");
    let letters = small(&letters).partitions(PARTITIONS_OF_LETTERS).open_blocking()?;
    if life.plant == Some(Plant::Lost) {
        plant::skip_to_the_end(&log)?;
    }
    say("open");
    let mut tokio = tokio::runtime::Builder::new_multi_thread();
    let tokio = tokio.worker_threads(2).enable_time().build()?;
    let full = AtomicBool::new(false);
    let world = Arc::new(World { log, letters, recorder, life, tokio, ending, full });
    if world.life.calm {
        members::drain(&world)?;
    } else {
        let world = &world;
        thread::scope(|scope| {
            for kind in Kind::ALL {
                scope.spawn(move || members::keep(world, kind));
            }
            for producer in 0..produce::PRODUCERS {
                scope.spawn(move || produce::produce(world, producer));
            }
            scope.spawn(|| {
                let letters = Letters::new(world.letters.clone());
                let wait = |time| world.wait(time);
                if let Err(error) = redrive_letters(&letters, world.life.seed, wait) {
                    fail(format_args!("an order: {error:?}"));
                }
            });
        });
    }
    // In order: the last round is proven, and a reader sees it.
    block_on(world.log.clone().close())?;
    block_on(world.letters.clone().close())?;
    world.recorder.flush()?;
    say("ended");
    Ok(())
}

/// Small segments, so that a log rolls all the time; a full disk is felt after two of them.
fn small(log: &Path) -> OpenOptions {
    FileLog::open(log).segment_bytes(256 << 10).round_bytes_max(64 << 10).record_bytes_max(16 << 10)
}

impl World {
    pub(crate) fn is_ending(&self) -> bool {
        self.ending.is_asked()
    }

    /// Waits for so long, or until this life is asked to end. Whether it is.
    pub(crate) fn wait(&self, most: Duration) -> bool {
        self.ending.wait(most)
    }

    /// A send was refused for want of room, or had room again. The first refusal is told.
    pub(crate) fn note_room(&self, room: bool) {
        if self.full.swap(!room, Ordering::Relaxed) == room && !room {
            say("full");
        }
    }
}

/// Unfinished records of all subscriptions.
pub(crate) fn lag(world: &World) -> u64 {
    match block_on(world.log.subscriptions()) {
        Ok(states) => states.iter().map(SubscriptionState::lag).sum(),
        Err(error) => fail(format_args!("the state of subscriptions: {error}")),
    }
}
