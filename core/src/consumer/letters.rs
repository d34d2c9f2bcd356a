//! What the control loop does for records that failed for good: it writes them into their logs, listens
//! there for what people order, and reads what is to come back.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::{Either, join_all, select};
use futures::stream::FuturesUnordered;
use std::pin::pin;

use super::control::Control;
use super::engine::{Arrival, Engine, Job, Move, Notes, may_pass};
use super::letter_claim::report_loss;
use crate::dead_letter::{Letter, Spans, end_of, for_each, read_next};
use crate::log::{Batch, Log, Outcome, Position, Version, Want};
use crate::runtime::later;
use crate::signal::Seen;
use crate::types::{Budget, Offset, Partition, Timestamp};
use crate::{Error, ErrorKind};

/// Before a log that could not be read or written is tried again.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Lanes that are read at a time, of those that have something to bring back.
const SWEEPS_MAX: usize = 8;
/// What is read at one time of what comes back, of one lane.
const READ_MAX: Budget = Budget::new(1024, 1 << 20);

impl Control {
    /// Everything about letters, until the run ends.
    pub(super) async fn letters(&self) {
        if self.engine.letters.is_empty() {
            return std::future::pending().await;
        }
        let orders = (0..self.engine.letters.len()).map(|log| self.orders(log));
        futures::join!(self.moves(), self.returns(), self.notes(), join_all(orders));
    }

    // ---- Going -----------------------------------------------------------------------------

    /// Writes what is to be moved. A partition of a log that does not answer keeps no other waiting.
    async fn moves(&self) {
        let (mut seen, mut running) = (Seen::default(), FuturesUnordered::new());
        loop {
            let mut homes: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for moved in self.engine.take_moves() {
                homes.entry((moved.log, moved.home)).or_default().push(moved);
            }
            running.extend(homes.into_values().map(|moves| self.carry(moves)));
            let changed = pin!(self.engine.control.changed(&mut seen));
            if running.is_empty() {
                changed.await;
            } else {
                select(running.next(), changed).await;
            }
        }
    }

    /// Writes these, which go to one partition of a log, in one batch.
    async fn carry(&self, moves: Vec<Move>) {
        let engine = &self.engine;
        let log = &*engine.letters[moves[0].log];
        let moves = self.look_for(log, moves).await;
        let Some(first) = moves.first() else { return };
        let (at, from) = (Timestamp::from(engine.runtime.wall()), engine.read_up_to(first));
        let letters = moves.iter().flat_map(|moved| {
            let Move { turn, key, home, kind, cause, .. } = moved;
            let mut behind = None;
            turn.records().iter().map(move |stored| {
                // Only the first has failed; the others follow it.
                let cause = cause.as_ref().filter(|_| behind.is_none());
                let letter = Letter::write(*kind, key, turn.epoch(), at, stored, cause, behind);
                behind = Some(stored.offset);
                (*home, letter)
            })
        });
        let mut outcomes = log.append(Batch::many(letters)).await.into_iter();
        for moved in &moves {
            let mut arrival = Arrival { doubt: moved.doubt, ..Arrival::default() };
            for outcome in outcomes.by_ref().take(moved.turn.records().len()) {
                match outcome {
                    Outcome::Stored(receipt) if arrival.error.is_none() => {
                        arrival.places.push(receipt.offset);
                    }
                    // It says itself behind which one it counts, and that one is not there.
                    Outcome::Stored(_) => {}
                    Outcome::Refused(_, why) => _ = arrival.error.get_or_insert(why),
                    Outcome::Unknown(why) => {
                        arrival.doubt.get_or_insert(from);
                        arrival.error.get_or_insert(why);
                    }
                }
            }
            self.arrived(moved, arrival).await;
        }
    }

    /// An earlier try may have written some of them: what is there counts, and is not written again. Gives
    /// back what is not there.
    async fn look_for(&self, log: &dyn Log, moves: Vec<Move>) -> Vec<Move> {
        let (doubtful, mut fresh): (Vec<_>, Vec<_>) =
            moves.into_iter().partition(|moved| moved.doubt.is_some());
        if doubtful.is_empty() {
            return fresh;
        }
        let found = letters_of(log, &doubtful).await;
        for (index, moved) in doubtful.into_iter().enumerate() {
            let doubt = moved.doubt;
            let arrival = match &found {
                Ok(found) if found[index].is_empty() => {
                    fresh.push(moved);
                    continue;
                }
                Ok(found) => Arrival { places: found[index].clone(), doubt, error: None },
                Err(error) => Arrival { places: Vec::new(), doubt, error: Some(error.clone()) },
            };
            self.arrived(&moved, arrival).await;
        }
        fresh
    }

    /// Letters count once they were read back: a newer claim may lie before them. Who has lost their
    /// partition is not told of them any more.
    async fn arrived(&self, moved: &Move, arrival: Arrival) {
        let (engine, mut seen) = (&self.engine, Seen::default());
        while let Some(last) = arrival.places.last()
            && engine.is_carried(moved)
            && !engine.has_heard(moved.log, moved.home, *last)
        {
            engine.control.changed(&mut seen).await;
        }
        engine.moved(moved, arrival);
    }

    // ---- Orders ----------------------------------------------------------------------------

    /// Listens in a log of letters.
    async fn orders(&self, number: usize) {
        let engine = &self.engine;
        let log = &*engine.letters[number];
        let mut heard =
            Heard { version: Version::NEVER, seen: Seen::default(), spans: Spans::new() };
        loop {
            match heard.listen(engine, number, log).await {
                Ok(()) => {}
                Err(error) if may_pass(&error) => back_off(engine, number, &error).await,
                Err(error) => {
                    engine.fail(error);
                    return std::future::pending().await;
                }
            }
        }
    }

    // ---- Coming back -----------------------------------------------------------------------

    /// Reads the letters of groups that were ordered back, lanes side by side.
    async fn returns(&self) {
        let (mut seen, mut running) = (Seen::default(), FuturesUnordered::new());
        loop {
            while running.len() < SWEEPS_MAX
                && let Some(job) = self.engine.next_job()
            {
                running.push(self.bring_back(job));
            }
            let changed = pin!(self.engine.control.changed(&mut seen));
            if running.is_empty() {
                changed.await;
            } else {
                select(running.next(), changed).await;
            }
        }
    }

    async fn bring_back(&self, mut job: Job) {
        let (engine, mut seen) = (&self.engine, Seen::default());
        let log = &*engine.letters[job.log];
        let partition = job.home;
        let mut from = job.sweep.from;
        while from < job.sweep.to {
            match engine.is_ready(&mut job) {
                None => return,
                Some(true) => {}
                Some(false) => {
                    engine.control.changed(&mut seen).await;
                    continue;
                }
            }
            let mut read = log.read(&[Want { partition, from, max: READ_MAX }], READ_MAX).await;
            if read.as_ref().is_err_and(|error| error.kind() == ErrorKind::Trimmed) {
                match self.skip_trimmed(&job).await {
                    Ok(earliest) => {
                        from = earliest;
                        continue;
                    }
                    Err(error) => read = Err(error),
                }
            }
            match read {
                Ok(chunks) => {
                    let Some(mut chunk) = chunks.into_iter().next().filter(|c| c.next > from)
                    else {
                        break;
                    };
                    from = chunk.next;
                    chunk.records.retain(|stored| stored.offset < job.sweep.to);
                    if !engine.come_back(&job, chunk) {
                        return;
                    }
                }
                Err(error) if may_pass(&error) => back_off(engine, job.log, &error).await,
                Err(error) => return engine.fail(error),
            }
        }
        engine.end_job(&job);
    }

    /// Where a job continues after retention has deleted the dead letters it was about to read.
    async fn skip_trimmed(&self, job: &Job) -> Result<Offset, Error> {
        let (engine, log) = (&self.engine, &*self.engine.letters[job.log]);
        let earliest = end_of(log, job.home, Position::Earliest).await?;
        report_loss(engine, log, job.claim.partition, engine.lost_by(job, earliest))?;
        Ok(earliest)
    }

    /// Writes down what is done with; groups that are done with go on then.
    async fn notes(&self) {
        let (mut seen, mut running) = (Seen::default(), FuturesUnordered::new());
        loop {
            let notes = self.engine.take_notes(false).into_iter();
            running.extend(notes.map(|notes| self.note(notes)));
            let changed = pin!(self.engine.control.changed(&mut seen));
            if running.is_empty() {
                changed.await;
            } else {
                select(running.next(), changed).await;
            }
        }
    }

    async fn note(&self, notes: Notes) {
        let lane = notes.lane;
        if !write(&self.engine, notes).await {
            pause(&self.engine, AGAIN_AFTER).await;
        }
        self.engine.note_more(lane);
    }
}

/// Where the leading records of each of these turns lie, as their member wrote them. All of them go to
/// one partition of the log.
async fn letters_of(log: &dyn Log, moves: &[Move]) -> Result<Vec<Vec<Offset>>, Error> {
    let home = moves[0].home;
    let from = moves.iter().filter_map(|moved| moved.doubt).min().unwrap_or_default();
    // Retention may have been faster.
    let from = from.max(end_of(log, home, Position::Earliest).await?);
    let end = end_of(log, home, Position::End).await?;
    let records = moves.iter().enumerate().flat_map(|(index, moved)| {
        let records = moved.turn.records().iter().enumerate();
        records.map(move |(number, stored)| ((&*moved.key, stored.offset), (index, number)))
    });
    let wanted: HashMap<_, _> = records.collect();
    let mut found = vec![Vec::new(); moves.len()];
    for_each(log, home, from, end, |stored| {
        let Some(letter) = Letter::read(&stored) else { return };
        let place = wanted.get(&(&*letter.origin, letter.stored.offset));
        if let Some((index, number)) = place
            && letter.epoch == moves[*index].turn.epoch()
            && found[*index].len() == *number
        {
            found[*index].push(stored.offset);
        }
    })
    .await?;
    Ok(found)
}

/// Writes what is not written yet of letters that are done with: the last thing that an owner does.
pub(super) async fn settle(engine: &Engine) {
    join_all(engine.take_notes(true).into_iter().map(|notes| write(engine, notes))).await;
}

/// Notes on their way. Dropped, they are written again: nobody knows what became of them.
struct Writing<'a> {
    engine: &'a Engine,
    notes: Option<Notes>,
}

impl Writing<'_> {
    fn end(&mut self, good: bool) {
        if let Some(notes) = self.notes.take() {
            self.engine.noted(notes, good);
        }
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.end(false);
    }
}

async fn write(engine: &Engine, written: Notes) -> bool {
    let (number, log) = (written.log, &*engine.letters[written.log]);
    if written.notes.is_empty() {
        // What they are done with was written before.
        engine.noted(written, true);
        return true;
    }
    let records = written.notes.iter().map(|note| (written.partition, note.write(&written.key)));
    let appending = log.append(Batch::many(records));
    let mut writing = Writing { engine, notes: Some(written) };
    let outcomes = appending.await;
    let failed = outcomes.into_iter().find_map(|outcome| match outcome {
        Outcome::Stored(_) => None,
        // An earlier try has written it, and its place is no matter.
        Outcome::Unknown(error) if error.kind() == ErrorKind::Repeated => None,
        Outcome::Refused(_, error) | Outcome::Unknown(error) => Some(error),
    });
    let good = failed.is_none();
    writing.end(good);
    match failed {
        Some(error) if may_pass(&error) => engine.log_letter_retry(number, &error),
        Some(error) => engine.fail(error),
        None => {}
    }
    good
}

pub(super) async fn pause(engine: &Engine, time: Duration) {
    let (mut timer, until): (_, Instant) =
        (engine.runtime.timer(), later(engine.runtime.now(), time));
    std::future::poll_fn(|cx| timer.poll_at(until, cx)).await;
}

async fn back_off(engine: &Engine, log: usize, error: &Error) {
    engine.log_letter_retry(log, error);
    pause(engine, AGAIN_AFTER).await;
}

/// Passes the records in `spans` to the engine.
async fn hear(engine: &Engine, number: usize, spans: &mut Spans) -> Result<(), Error> {
    while let Some(chunks) = read_next(&*engine.letters[number], spans).await? {
        chunks.iter().for_each(|chunk| engine.heard(number, chunk));
    }
    Ok(())
}

/// How far a dead-letter log has been read.
struct Heard {
    version: Version,
    seen: Seen,
    spans: Spans,
}

impl Heard {
    async fn read_all(&mut self, engine: &Engine, number: usize) -> Result<(), Error> {
        if self.spans.is_empty() {
            return Ok(());
        }
        let ends = engine.letters[number].ends(Position::End).await?;
        // Includes the lanes that were claimed meanwhile.
        self.spans = engine.listen_from(number, &self.spans);
        for (partition, span) in &mut self.spans {
            span.end = ends.get(partition.get() as usize).copied().unwrap_or_default();
        }
        hear(engine, number, &mut self.spans).await
    }

    async fn read_one(
        &mut self,
        engine: &Engine,
        number: usize,
        partition: Partition,
    ) -> Result<(), Error> {
        let log = &*engine.letters[number];
        let earliest = end_of(log, partition, Position::Earliest).await?;
        let end = end_of(log, partition, Position::End).await?;
        let mut span = [(partition, self.spans[&partition].start.max(earliest)..end)].into();
        let result = hear(engine, number, &mut span).await;
        self.spans.extend(span);
        result
    }

    /// Reads what is new, then waits for more.
    async fn listen(&mut self, engine: &Engine, number: usize, log: &dyn Log) -> Result<(), Error> {
        self.spans = engine.listen_from(number, &self.spans);
        if let Err(mut error) = self.read_all(engine, number).await {
            // An unavailable or trimmed partition must not delay the others.
            for partition in self.spans.keys().copied().collect::<Vec<_>>() {
                if !may_pass(&error) && error.kind() != ErrorKind::Trimmed {
                    break;
                }
                error = self.read_one(engine, number, partition).await.err().unwrap_or(error);
            }
            return if error.kind() == ErrorKind::Trimmed { Ok(()) } else { Err(error) };
        }
        let changed = pin!(log.changed(self.version));
        let lanes = pin!(engine.lanes.changed(&mut self.seen));
        match select(changed, lanes).await {
            Either::Left((version, _)) => self.version = version?,
            // Others are ours now, and begin before what was heard.
            Either::Right(_) => {}
        }
        Ok(())
    }
}
