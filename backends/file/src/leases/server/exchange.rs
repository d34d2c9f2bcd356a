//! Passes the workers' demand to the server's future, and its turns to the dispatcher.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Wake, Waker};

use futures::task::AtomicWaker;
use procession_core::{Delivery, Error};

use crate::socket::wire::Wakeup;
use crate::sync::IgnorePoison;

pub(super) struct Exchange {
    state: Mutex<State>,
    future: AtomicWaker,
    dispatcher: Arc<Wakeup>,
}

#[derive(Default)]
struct State {
    /// The turns that workers have asked for, including those in `offered`.
    wanted: usize,
    offered: Vec<Delivery>,
    goodbye: Option<Error>,
    abandoned: bool,
}

impl Exchange {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { state: Mutex::default(), future: AtomicWaker::new(), dispatcher: Wakeup::new()? })
    }

    /// Whether a worker waits for a turn. `waker` is woken when the demand grows, or the exchange is abandoned.
    pub(super) fn wants_turn(&self, waker: &Waker) -> bool {
        self.future.register(waker);
        let state = self.state();
        state.wanted > state.offered.len()
    }

    /// Follow it with [`wake_dispatcher`](Self::wake_dispatcher).
    pub(super) fn offer(&self, delivery: Delivery) {
        self.state().offered.push(delivery);
    }

    pub(super) fn wake_dispatcher(&self) {
        self.dispatcher.wake_by_ref();
    }

    /// Makes the dispatcher send `goodbye` to every worker and exit.
    pub(super) fn stop(&self, goodbye: Error) {
        self.state().goodbye = Some(goodbye);
        self.wake_dispatcher();
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.state().abandoned
    }

    pub(super) fn wakeup(&self) -> &Wakeup {
        &self.dispatcher
    }

    /// The offered turns, and the last message if the server has stopped.
    pub(super) fn take(&self) -> (Vec<Delivery>, Option<Error>) {
        let mut state = self.state();
        state.wanted = state.wanted.saturating_sub(state.offered.len());
        (std::mem::take(&mut state.offered), state.goodbye.take())
    }

    pub(super) fn set_wanted(&self, turns: usize) {
        let before = std::mem::replace(&mut self.state().wanted, turns);
        if turns > before {
            self.future.wake();
        }
    }

    /// The dispatcher has exited.
    pub(super) fn abandon(&self) {
        self.state().abandoned = true;
        self.future.wake();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }
}
