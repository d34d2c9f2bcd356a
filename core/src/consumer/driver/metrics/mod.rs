//! Publishes the consumer's metrics periodically, and once more when it stops.

mod member;
mod series;
mod updates;

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, join_all, select};

use self::member::Member;
use self::series::Series;
use self::updates::Updates;
use super::inspect::add_ends;
use super::wait::{sleep, until};
use crate::consumer::engine::Engine;
use crate::consumer::report::Status;
use crate::consumer::state::{Measured, Timings};
use crate::log::Position;
use crate::metrics::{has_recorder, names};
use crate::runtime::yield_now;
use crate::types::Offset;

const PUBLISH_EVERY: Duration = Duration::from_secs(2);

/// Runs `consumer`, and publishes its metrics until it ends or is dropped.
pub(super) async fn publish_during<T>(engine: &Engine, consumer: impl Future<Output = T>) -> T {
    let mut publisher = Publisher { engine, series: None, updates: Updates::default() };
    // The publisher is polled first, so that it measures the first turn.
    match select(pin!(publisher.run()), pin!(consumer)).await {
        Either::Left((never, _)) => match never {},
        Either::Right((output, _)) => output,
    }
}

struct Publisher<'a> {
    engine: &'a Engine,
    /// Set from the first publication. The member number is held until the gauges are reset.
    series: Option<(Series, Member)>,
    updates: Updates,
}

impl Publisher<'_> {
    async fn run(&mut self) -> Infallible {
        let engine = self.engine;
        // Without a recorder there is no timer and no request to a log.
        until(engine, || has_recorder().then_some(())).await;
        let timings = Timings::new(engine.runtime.now(), engine.runtime.wall());
        engine.locked(|state| state.start_timings(timings));
        let mut ends = vec![Vec::new(); engine.logs.len()];
        self.publish(&ends).await;
        loop {
            sleep(engine, PUBLISH_EVERY).await;
            // An unreachable log gets one request at a time, and its last known ends are used meanwhile.
            let mut request = join_all(engine.logs.iter().map(|log| log.ends(Position::End)));
            let answers = loop {
                match select(&mut request, pin!(sleep(engine, PUBLISH_EVERY))).await {
                    Either::Left((answers, _)) => break answers,
                    Either::Right(_) => self.publish(&ends).await,
                }
            };
            for (known, answer) in ends.iter_mut().zip(answers) {
                answer.into_iter().for_each(|answer| *known = answer);
            }
            self.publish(&ends).await;
        }
    }

    async fn publish(&mut self, ends: &[Vec<Offset>]) {
        let mut status = self.engine.status();
        add_ends(&mut status, ends);
        self.collect(&status);
        // Commits and turns may share this task.
        while self.updates.apply_some() {
            yield_now().await;
        }
    }

    fn collect(&mut self, status: &Status) {
        let engine = self.engine;
        let (series, _) = self.series.get_or_insert_with(|| {
            let member = Member::of(&engine.config.subscription);
            let log = (engine.logs.len() == 1).then(|| engine.logs[0].info().name.clone());
            (Series::new(&engine.config.subscription, log, member.number()), member)
        });
        names::ALL.iter().for_each(|metric| metric.describe());
        let (now, wall) = (engine.runtime.now(), engine.runtime.wall());
        let measured: Option<Measured> =
            engine.locked(|state| Some(state.timings()?.take(now, wall)));
        series.add_status(status, (now, wall.into()), &mut self.updates);
        series.add_measured(&measured.unwrap_or_default(), &mut self.updates);
    }
}

impl Drop for Publisher<'_> {
    /// Publishes the final counts, and resets the gauges.
    fn drop(&mut self) {
        if has_recorder() {
            let counters = self.engine.locked(|state| state.summary());
            self.collect(&Status { counters, ..Status::default() });
            while self.updates.apply_some() {}
        }
    }
}
