//! Checks order, repeats and loss, in constant time per turn.

use crate::history::Fault;

/// The position of every key. A key's records are numbered from 0.
pub(super) struct Ledger {
    keys: Vec<Entry>,
    /// How many events so far allow a repeat.
    rewinds: u32,
    /// The current member has a new tenant function, so it repeats each partition when it claims it.
    is_replaying: bool,
    /// The keys whose last record is not the last that has succeeded.
    unfinished: usize,
}

#[derive(Clone, Copy, Default)]
struct Entry {
    sent: u32,
    /// The record that must succeed next. A repeat moves it back.
    next: u32,
    /// All records below this have started.
    started: u32,
    /// The value of `Ledger::rewinds` at its last turn.
    rewinds: u32,
    is_running: bool,
}

impl Ledger {
    pub(super) fn new(keys: usize) -> Self {
        Self { keys: vec![Entry::default(); keys], rewinds: 0, is_replaying: false, unfinished: 0 }
    }

    /// Returns the number of a new record.
    pub(super) fn send(&mut self, key: usize) -> u32 {
        self.change(key, |it| it.sent += 1);
        self.keys[key].sent - 1
    }

    /// The member was killed, or the next one cannot use its cursors. Each key may go back once.
    pub(super) fn allow_repeats(&mut self) {
        self.rewinds += 1;
        self.keys.iter_mut().for_each(|it| it.is_running = false);
    }

    pub(super) const fn set_replaying(&mut self, is_replaying: bool) {
        self.is_replaying = is_replaying;
    }

    pub(super) const fn is_replaying(&self) -> bool {
        self.is_replaying
    }

    pub(super) fn begin(&mut self, key: usize, number: u32) -> Result<(), Fault> {
        let (Entry { next, rewinds, is_running, .. }, now) = (self.keys[key], self.rewinds);
        self.change(key, |it| {
            (it.next, it.rewinds, it.is_running) = (number, now, true);
            it.started = it.started.max(number + 1);
        });
        let rule = if is_running {
            "overlap"
        } else if number > next {
            "overtaken"
        } else if number < next && rewinds == now && !self.is_replaying {
            "ran again without a kill"
        } else {
            return Ok(());
        };
        Err(Fault::new(rule, format!("record {number} of key {key} began; {next} was next")))
    }

    pub(super) fn end(&mut self, key: usize, has_succeeded: bool) {
        self.change(key, |it| {
            (it.next, it.is_running) = (it.next + u32::from(has_succeeded), false);
        });
    }

    pub(super) fn has_started(&self, key: usize, number: u32) -> bool {
        number < self.keys[key].started
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.unfinished == 0
    }

    /// The first key that has not ended on its last record.
    pub(super) fn first_unfinished(&self) -> Option<(usize, Fault)> {
        let key = self.keys.iter().position(|it| it.next < it.sent)?;
        let Entry { sent, next, started, .. } = self.keys[key];
        let rule = if started > next + 1 { "a repeat lacks its successors" } else { "never ran" };
        let detail = format!(
            "key {key} ends after {next} of {sent} records, of which {started} have started; {} keys are unfinished",
            self.unfinished
        );
        Some((key, Fault::new(rule, detail)))
    }

    fn change(&mut self, key: usize, change: impl FnOnce(&mut Entry)) {
        let entry = &mut self.keys[key];
        self.unfinished -= usize::from(entry.next < entry.sent);
        change(entry);
        self.unfinished += usize::from(entry.next < entry.sent);
    }
}
