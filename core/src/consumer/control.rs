//! The control loop of a run: claims, commits, re-reads, the clock of back-offs, the end.
//!
//! Each concern is one small loop; all of them run inside one future, beside the membership's
//! drive, and wait on one signal.

use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{Either, select, try_join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::engine::{Accepted, ClaimFlight, Engine, EngineInlet, Stop, may_pass};
use super::letter_claim::{Lanes, check_cleanup, open_lanes};
use super::letters::{self, pause};
use super::reload::reload_bodies;
use super::starts::starts;
use crate::consumer::report::Summary;
use crate::consumer::report::Warning;
use crate::log::Position;
use crate::membership::{Membership, Seat, Subscription};
use crate::runtime::{BoxFuture, later};
use crate::signal::Seen;
use crate::store::Key;
use crate::types::{Claim, Epoch, PartitionId};
use crate::{Error, ErrorKind};

/// How long a cut-off turn may take to be dropped by its worker before the run ends without it: it
/// is then blocked inside a poll.
const CUT_WITHIN: Duration = Duration::from_secs(1);
/// Who gives nothing time to end still needs some to say goodbye: as long as a Kafka group may take to answer one
/// that joins, and then one that leaves.
const LEAVE_WITHIN: Duration = Duration::from_secs(12);
/// The least wait before a commit that failed is tried again.
const COMMIT_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Partitions that are claimed within this time of the first begin together, and share the budget from the
/// start. One that takes longer keeps no other waiting.
const CLAIMED_TOGETHER_WITHIN: Duration = Duration::from_secs(1);
/// Before a log, a store or a fence that did not answer a claim is asked again.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Control {
    pub(crate) engine: Arc<Engine>,
    pub(crate) membership: Arc<dyn Membership>,
    pub(crate) subscription: Subscription,
}

impl Control {
    /// From join to leave.
    pub(crate) async fn run(self) -> Result<Summary, Error> {
        let engine = &self.engine;
        if let Err(error) = check_cleanup(engine) {
            return engine.close(Err(error));
        }
        match select(pin!(starts(engine)), pin!(self.stopping())).await {
            Either::Left((Ok(starts), _)) => engine.set_starts(starts),
            Either::Left((Err(error), _)) => return engine.close(Err(error)),
            Either::Right(_) => return engine.close(Ok(())),
        }
        let inlet = Arc::new(EngineInlet(Arc::clone(engine)));
        let join = self.membership.join(&self.subscription, inlet);
        let seat: Arc<dyn Seat> = match select(join, pin!(self.stopping())).await {
            Either::Left((Ok(seat), _)) => seat.into(),
            Either::Left((Err(error), _)) => return engine.close(Err(error)),
            Either::Right(_) => return engine.close(Ok(())),
        };
        engine.seated(Arc::clone(&seat));
        {
            self.find_ends().await;
            let drive = pin!(async {
                let error = seat.drive().await;
                engine.fail(error);
                std::future::pending::<()>().await;
            });
            let background = pin!(async {
                futures::join!(
                    self.claims(),
                    reload_bodies(engine),
                    self.retries(),
                    self.letters(),
                    self.stuck(),
                    self.others(),
                    self.ends(&*seat),
                    drive
                );
            });
            let foreground = pin!(async {
                futures::join!(self.commits(), self.end());
            });
            // The background never ends by itself.
            select(foreground, background).await;
        }
        engine.lost(&engine.owned());
        let within = engine.options.drain_within.max(LEAVE_WITHIN);
        let left = seat.leave(later(engine.runtime.now(), within)).await;
        engine.close(left)
    }

    // ---- Claims ----------------------------------------------------------------------------

    /// Claims what is assigned, all that came at one time together: they share the budget.
    async fn claims(&self) {
        let mut seen = Seen::default();
        let mut running = FuturesUnordered::new();
        loop {
            let started = self.engine.start_claims(|partition| {
                claim(Arc::clone(&self.engine), partition).boxed().shared()
            });
            if !started.is_empty() {
                running.push(self.take_over(started));
            }
            let changed = pin!(self.engine.control.changed(&mut seen));
            if running.is_empty() {
                changed.await;
            } else {
                select(running.next(), changed).await;
            }
        }
    }

    /// Sees claims through: those together that are there soon after one another.
    async fn take_over(&self, started: Vec<(PartitionId, ClaimFlight)>) {
        let engine = &self.engine;
        let (partitions, flights): (Vec<_>, Vec<_>) = started.into_iter().unzip();
        let mut flights: FuturesUnordered<_> = flights.into_iter().collect();
        let mut timer = engine.runtime.timer();
        while flights.next().await.is_some() {
            let until = later(engine.runtime.now(), CLAIMED_TOGETHER_WITHIN);
            let late = pin!(poll_fn(|cx| timer.poll_at(until, cx)));
            select(pin!(flights.by_ref().for_each(|_| ready(()))), late).await;
            engine.claimed(&partitions);
        }
    }

    async fn find_ends(&self) {
        if !self.engine.options.until_end {
            return;
        }
        let ends = self.engine.logs.iter().map(|log| log.ends(Position::End));
        match select(try_join_all(ends), pin!(self.stopping())).await {
            Either::Left((Ok(ends), _)) => self.engine.set_ends(ends),
            Either::Left((Err(error), _)) => self.engine.fail(error),
            Either::Right(_) => {}
        }
    }

    // ---- Commits ---------------------------------------------------------------------------

    /// Commits every interval while there is something to commit, at once if the executor waits for
    /// it, and once more at the end.
    async fn commits(&self) {
        let engine = &self.engine;
        let (mut seen, mut timer) = (Seen::default(), engine.runtime.timer());
        let now = engine.runtime.now();
        let (mut interval_ends, mut pause_ends) = (now, now);
        loop {
            let (dirty, now_wanted) = engine.commit_wanted();
            if engine.is_drained() {
                return self.last_commit().await;
            }
            if !dirty && !now_wanted {
                engine.control.changed(&mut seen).await;
                continue;
            }
            let not_before = if now_wanted { pause_ends } else { interval_ends.max(pause_ends) };
            if engine.runtime.now() < not_before {
                let wait = pin!(poll_fn(|cx| timer.poll_at(not_before, cx)));
                let changed = pin!(engine.control.changed(&mut seen));
                select(wait, changed).await;
                continue;
            }
            // From the start of one commit to the start of the next: a slow disk does not add to it.
            let begun = engine.runtime.now();
            pause_ends = match engine.commit().await {
                Err(error) if may_pass(&error) => later(begun, COMMIT_AGAIN_AFTER),
                _ => begun,
            };
            interval_ends = later(begun, engine.options.commit_every);
        }
    }

    /// What is finished now is all there will be. A store that is busy for a moment must not make it
    /// run again, so it is tried for as long as turns may take to end.
    async fn last_commit(&self) {
        let engine = &self.engine;
        let mut timer = engine.runtime.timer();
        let deadline = later(engine.runtime.now(), engine.options.drain_within);
        loop {
            let Err(error) = engine.commit().await else { return };
            let again = later(engine.runtime.now(), COMMIT_AGAIN_AFTER);
            if !may_pass(&error) || again > deadline {
                return engine.fail(error);
            }
            poll_fn(|cx| timer.poll_at(again, cx)).await;
        }
    }

    // ---- The rest --------------------------------------------------------------------------

    /// Rings the workers when the first back-off ends.
    async fn retries(&self) {
        let (mut seen, mut timer) = (Seen::default(), self.engine.runtime.timer());
        loop {
            let changed = pin!(self.engine.control.changed(&mut seen));
            let Some(at) = self.engine.retry_at() else {
                changed.await;
                continue;
            };
            let due = pin!(poll_fn(|cx| timer.poll_at(at, cx)));
            if let Either::Left(_) = select(due, changed).await {
                self.engine.retry_due();
            }
        }
    }

    /// Tells of turns whose time is over and that nobody can drop.
    async fn stuck(&self) {
        let engine = &self.engine;
        if engine.options.turn_timeout.is_none() {
            return;
        }
        let (mut seen, mut timer) = (Seen::default(), engine.runtime.timer());
        loop {
            match engine.tell_stuck() {
                Some(at) => poll_fn(|cx| timer.poll_at(at, cx)).await,
                None => engine.control.changed(&mut seen).await,
            }
        }
    }

    /// Looks again when a suspect of another consumer of this process is alone no longer.
    async fn others(&self) {
        let mut seen = Seen::default();
        loop {
            self.engine.others.changed(&mut seen).await;
            self.engine.retry_due();
        }
    }

    /// Ends a run to the end once the others have finished their part, too.
    async fn ends(&self, seat: &dyn Seat) {
        let (engine, mut seen) = (&self.engine, Seen::default());
        loop {
            let Some(left) = engine.left_to_others() else {
                engine.control.changed(&mut seen).await;
                continue;
            };
            // What comes to us meanwhile, or is to be done again, is our part.
            let more = pin!(async {
                while engine.left_to_others().is_some_and(|now| now == left) {
                    engine.control.changed(&mut seen).await;
                }
            });
            let over = left.is_empty()
                || matches!(select(seat.others_end(&left), more).await, Either::Left(_));
            if over && engine.stop_at_end() {
                return;
            }
        }
    }

    /// Waits for a reason to stop, then for the turns that still run.
    async fn end(&self) {
        let engine = &self.engine;
        let why = self.stopping().await;
        engine.drain(&engine.owned(), engine.options.drain_within).await;
        if engine.open_turns() > 0 && why != Stop::End {
            engine.cut_off();
        }
        if engine.open_turns() > 0 {
            engine.drop_moves();
        }
        self.all_dropped(engine.runtime.now() + CUT_WITHIN).await;
        // What is not written down by then runs again.
        let until = later(engine.runtime.now(), engine.options.drain_within);
        let mut timer = engine.runtime.timer();
        let late = pin!(poll_fn(|cx| timer.poll_at(until, cx)));
        select(pin!(letters::settle(engine)), late).await;
        engine.set_drained();
    }

    async fn stopping(&self) -> Stop {
        let mut seen = Seen::default();
        loop {
            match self.engine.stopping() {
                Some(why) => return why,
                None => self.engine.control.changed(&mut seen).await,
            }
        }
    }

    async fn all_dropped(&self, deadline: Instant) {
        let (mut seen, mut timer) = (Seen::default(), self.engine.runtime.timer());
        while self.engine.open_turns() > 0 {
            let wait = pin!(poll_fn(|cx| timer.poll_at(deadline, cx)));
            let changed = pin!(self.engine.control.changed(&mut seen));
            if let Either::Left(_) = select(wait, changed).await {
                return;
            }
        }
    }
}

/// Whoever does not answer is asked again, for as long as the answer is `wanted`: `warning` says why it
/// waits.
pub(super) async fn answer<'a, T>(
    engine: &Engine,
    wanted: impl Fn() -> bool,
    warning: impl Fn(String) -> Warning,
    ask: impl Fn() -> BoxFuture<'a, Result<T, Error>>,
) -> Result<T, Error> {
    let mut told = false;
    loop {
        let error = match ask().await {
            Err(error) if may_pass(&error) && wanted() => error,
            answer => return answer,
        };
        if !std::mem::replace(&mut told, true) {
            engine.warn(&warning(error.to_string()));
        }
        pause(engine, ASK_AGAIN_AFTER).await;
        if !wanted() {
            // A partition was taken away meanwhile: to claim it now would fence who has it.
            return Err(error);
        }
    }
}

/// Raises the epoch, in the store and in every fence, before the first turn can start.
async fn claim(engine: Arc<Engine>, partition: PartitionId) -> Result<Accepted, Error> {
    let log = &engine.logs[partition.log.get() as usize];
    let key = Arc::new(Key {
        subscription: Arc::clone(&engine.subscription),
        log: log.info().uuid,
        partition: partition.partition,
    });
    let waits = |error| Warning::ClaimWaits { partition, error };
    let wanted = || engine.wants(partition);
    let end_of =
        |position| answer(&engine, wanted, waits, move || log.end(partition.partition, position));
    let mut floor = Epoch::FIRST;
    let (mut earliest, mut start) = (None, None);
    loop {
        if !wanted() {
            // Taken away meanwhile: raising the epoch now would fence who has it.
            return Err(engine.error(ErrorKind::Fenced).in_partition(partition));
        }
        let asked = engine.asking();
        let claimed = answer(&engine, wanted, waits, || engine.store.claim(&key, floor, start));
        let Some((epoch, mut progress)) = claimed.await? else {
            if start.is_some() {
                let hint = "the store was given a start and has no progress all the same";
                return Err(engine
                    .error(ErrorKind::Unsupported)
                    .in_partition(partition)
                    .with_hint(hint));
            }
            earliest = end_of(Position::Earliest).await?;
            start = engine.start_of(partition).or(earliest);
            if start.is_none() {
                return Err(engine.error(ErrorKind::NotFound).in_partition(partition));
            }
            continue;
        };
        let claim = Claim { partition, epoch };
        if start.take().is_some() {
            engine.tell_moved(claim, progress.next);
            engine.report_start(partition, earliest, progress.next);
        }
        engine.misses_letters(&progress).map_err(|error| error.in_partition(partition))?;
        // A run to the end would have nothing to read, and find out nothing. Others may have gone on since it
        // began, but not beyond what there is.
        if engine.ends_below(partition, progress.next)
            && let Some(end) = end_of(Position::End).await?
            && end < progress.next
        {
            let error = engine.error(ErrorKind::NotYetWritten).in_partition(partition);
            return Err(error.at_offset(progress.next).with_hint(format!(
                "the log ends at {end}, below what was handled: was it made anew? `OffsetStore::forget` lets the \
                 subscription start again"
            )));
        }
        let mut highest = epoch;
        for fence in &engine.options.fences {
            let known = answer(&engine, wanted, waits, || fence.raise(&key, epoch));
            highest = highest.max(known.await?);
        }
        let mut conflict = (highest > epoch).then_some(highest);
        if conflict.is_none() && !engine.letters.is_empty() {
            match open_lanes(&engine, claim, &key, &progress).await? {
                Lanes::Opened(lanes) => {
                    let moved = lanes.iter().flat_map(|found| &found.uncovered);
                    progress = progress.and(moved.map(|moved| moved.stored.offset));
                    engine.lanes_opened(claim, lanes);
                }
                Lanes::Above(epoch) => conflict = Some(epoch),
            }
        }
        let Some(used) = conflict else {
            let mut end = None;
            if engine.ended_badly(&progress) {
                end = end_of(Position::End).await?;
            }
            return Ok(Accepted { claim, key, progress, end, asked });
        };
        floor = used.next().ok_or_else(|| {
            engine.error(ErrorKind::Exhausted).with_hint("a fence knows the highest epoch there is")
        })?;
    }
}
