//! Generates each order's true history from a seed, and delivers its events duplicated, late or not
//! at all.

use std::collections::VecDeque;
use std::fmt;

use indicatif::{ProgressBar, ProgressStyle};
use procession::{FileLog, Producer, Record};

use crate::BoxError;

/// What an order goes through, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    Placed,
    Paid,
    Shipped,
    Refunded,
}

impl State {
    pub(crate) const ALL: [Self; 4] = [Self::Placed, Self::Paid, Self::Shipped, Self::Refunded];

    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Placed => "placed",
            Self::Paid => "paid",
            Self::Shipped => "shipped",
            Self::Refunded => "refunded",
        }
    }

    pub(crate) fn read(word: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.word().as_bytes() == word)
    }

    /// The state that an order must be in for this one; `None` for the first.
    pub(crate) fn before(self) -> Option<Self> {
        Self::ALL.into_iter().take_while(|state| *state < self).last()
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// An order, and the state that it has come to.
pub(crate) type Event = (String, State);

pub(crate) struct Source {
    /// Every order with its last state.
    pub(crate) orders: Vec<Event>,
    /// The delivered events, with the orders interleaved.
    pub(crate) events: Vec<Event>,
    /// The missing events.
    pub(crate) missing: Vec<Event>,
}

impl Source {
    pub(crate) fn new(orders: u32, seed: u32) -> Self {
        let mut random = fastrand::Rng::with_seed(seed.into());
        let mut source = Self { orders: Vec::new(), events: Vec::new(), missing: Vec::new() };
        let mut coming: Vec<VecDeque<Event>> = Vec::new();
        for number in 0..orders {
            let name = format!("order-{number:04}");
            let last = random.usize(..State::ALL.len());
            source.orders.push((name.clone(), State::ALL[last]));
            let mut states: Vec<State> = State::ALL[..=last].to_vec();
            if random.f64() < 0.2 {
                // Once more, at once or behind later ones.
                let again = random.usize(..states.len());
                states.insert(random.usize(again + 1..=states.len()), states[again]);
            }
            if last > 0 && random.f64() < 0.15 {
                // Never came, neither the first time nor the second; something later did.
                let gone = State::ALL[random.usize(..last)];
                states.retain(|state| *state != gone);
                source.missing.push((name.clone(), gone));
            }
            coming.push(states.into_iter().map(|state| (name.clone(), state)).collect());
        }
        // Each place is of one order; its events take its places in their order.
        let mut places: Vec<usize> = coming
            .iter()
            .enumerate()
            .flat_map(|(order, events)| vec![order; events.len()])
            .collect();
        random.shuffle(&mut places);
        source.events = places.iter().filter_map(|order| coming[*order].pop_front()).collect();
        source
    }
}

/// Sends the events that the log does not hold yet: it knows how many its producer has sent.
pub(crate) async fn append(log: &FileLog, events: &[Event]) -> Result<(), BoxError> {
    let producer = Producer::builder(log.clone()).id("shop").build().await?;
    let held = producer.enlisted().map_or(0, |enlisted| enlisted.next) as usize;
    let record = |(order, state): &Event| Record::new(order.as_str(), state.word());
    let sends: Vec<_> =
        events.iter().skip(held).map(|event| producer.send(record(event))).collect();
    for sending in sends {
        sending.await?;
    }
    Ok(())
}

pub(crate) fn progress_bar(what: &'static str) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{msg} {spinner} {pos} {per_sec}").expect("a fixed template");
    ProgressBar::no_length().with_style(style).with_message(what)
}
