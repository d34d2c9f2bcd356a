//! The poll thread: the only one that polls the group's client and answers rebalances.
//!
//! ```text
//!  mailbox ─────> starts · windows · claims · commits · lookup results
//!  librdkafka ──> records · EOFs · assign · revoke · commit responses · errors
//! ```
//!
//! It never blocks on a broker request or a handler: requests run on lookup threads, and a drain is
//! a future that it polls between events.

mod claims;
mod group;
mod looks;
mod trouble;

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::Context;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::task::waker_ref;
use procession_core::{Claim, Event, Inlet, Offset, OutOfRange, PartitionId};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset as Start, TopicPartitionList};

use super::handoff::Handoff;
use super::home::Home;
use super::intake::Intake;
use super::join::Joining;
use crate::config::KafkaOptions;
use crate::group::commands::{Desk, Orders, Sight};
use crate::group::state::{Idle, Ledger, Missing, Pulse, Readers, Standing, Step};
use crate::native::{Feed, GroupClient, Kind, Place};
use crate::support::errors::from_code;
use crate::support::{clock, number, partition_id, time_left};

/// The upper limit for draining revoked partitions.
const DRAIN_WITHIN: Duration = Duration::from_secs(30);

/// How long leaving waits for a pending join: two default heartbeat intervals, since the other
/// members learn of the rebalance with their next heartbeat.
const ANSWER_WITHIN: Duration = Duration::from_secs(6);

pub(crate) struct Owner {
    /// Declared first, so that it is dropped before the client.
    feed: Feed,
    client: Arc<GroupClient>,
    /// Lookup threads. Their requests time out within seconds.
    looks: Vec<JoinHandle<()>>,
    desk: Arc<Desk>,
    inlet: Arc<dyn Inlet>,
    home: Home,
    joining: Joining,
    out_of_range: OutOfRange,
    drain_within: Duration,
    idle: Idle,
    standing: Standing,
    readers: Readers,
    intake: Intake,
    steps: Vec<Step>,
    /// Partitions that were resumed, and whose fetchers may be asleep.
    resumed: BTreeSet<PartitionId>,
    /// A request that wakes fetchers is in flight.
    is_waking: bool,
    ledger: Ledger,
    /// Partitions that librdkafka reported as out of range, and when to check their watermarks.
    stalled: Vec<(Instant, PartitionId)>,
    missing: Missing,
    check_ids_at: Instant,
    handoff: Option<Handoff>,
    /// Lost partitions that are still assigned in librdkafka, with their positions.
    forgotten: Vec<(PartitionId, Offset)>,
    pulse: Pulse,
    /// `Event::Waits` has been sent for the expired lease.
    waits: bool,
    leave: Option<oneshot::Sender<()>>,
}

/// The settings of a [`PollLoop`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Manner {
    out_of_range: OutOfRange,
    session: Duration,
    drain_within: Duration,
}

impl Manner {
    pub(crate) fn new(options: &KafkaOptions, out_of_range: OutOfRange) -> Self {
        let poll_interval = options.settings.millis("max.poll.interval.ms", 300_000);
        let drain_within = DRAIN_WITHIN.min(poll_interval / 3);
        Self { out_of_range, session: options.settings.session(), drain_within }
    }
}

/// Leaves the group, which blocks on the coordinator. Also runs after a panic, which can come from
/// an executor because records are delivered on this thread.
impl Drop for Owner {
    fn drop(&mut self) {
        // Pending callers see a closed reply channel.
        drop(self.desk.close());
        // librdkafka does not leave while a revocation is unanswered.
        if thread::panicking() {
            // An error cannot be handled while unwinding.
            let _ = match self.client.is_incremental() {
                true => self.client.incremental_unassign(&TopicPartitionList::new()),
                false => self.client.unassign(),
            };
        } else {
            let acts = self.standing.handed_over();
            self.act(acts);
        }
        for look in self.looks.drain(..) {
            // A thread that panicked has also released the client.
            let _ = look.join();
        }
    }
}

impl Owner {
    pub(crate) fn new(
        client: GroupClient,
        feed: Feed,
        joining: Joining,
        (inlet, home): (Arc<dyn Inlet>, Home),
        desk: Arc<Desk>,
        manner: Manner,
    ) -> Self {
        let protocol = joining.options.protocol;
        Self {
            feed,
            client: Arc::new(client),
            looks: Vec::new(),
            desk,
            inlet,
            home,
            joining,
            out_of_range: manner.out_of_range,
            drain_within: manner.drain_within,
            idle: Idle::joining(Instant::now()),
            standing: Standing::new(protocol),
            readers: Readers::default(),
            intake: Intake::new(),
            steps: Vec::new(),
            resumed: BTreeSet::new(),
            is_waking: false,
            ledger: Ledger::default(),
            stalled: Vec::new(),
            missing: Missing::default(),
            check_ids_at: Instant::now() + looks::CHECK_IDS_EVERY,
            handoff: None,
            forgotten: Vec::new(),
            pulse: Pulse::new(manner.session, clock::now()),
            waits: false,
            leave: None,
        }
    }

    /// Runs until the member leaves, then closes the client.
    pub(crate) fn run(mut self) {
        while self.round().is_continue() {}
    }

    /// One iteration: handles commands and timers, then waits for events. Breaks to leave the
    /// group.
    fn round(&mut self) -> ControlFlow<()> {
        self.look_around();
        self.follow_orders();
        if self.leave.is_some() {
            self.await_answer();
            return ControlFlow::Break(());
        }
        // Deliver before blocking: a command may have made room for buffered records.
        self.hand_on();
        self.go_on_with_handoff();
        self.replace_client();
        self.go_on_with_stalled();
        self.go_on_with_missing();
        self.look_for_recreated(Instant::now());
        self.claim();
        self.serve_events();
        ControlFlow::Continue(())
    }

    fn look_around(&mut self) {
        // If the lease expired since the last iteration, waiting turns need `Event::Live`.
        let was_live = self.desk.is_live();
        self.pulse.beat(clock::now(), self.ledger.last_sent());
        self.desk.set_live_until(self.pulse.live_until());
        let is_live = self.desk.is_live();
        if is_live && !was_live {
            self.inlet.event(Event::Live);
        }
        if !is_live && !self.waits {
            self.inlet.event(Event::Waits(
                "no commit has succeeded for half of `session.timeout.ms`: the brokers are \
                 unreachable, a rebalance is waiting for a killed member, or this process was \
                 suspended; no turn starts until a commit succeeds or the membership is \
                 confirmed"
                    .to_owned(),
            ));
        }
        self.waits = !is_live;
        if self.ledger.is_waiting() {
            self.ledger.expire(Instant::now());
        }
        if let Some(news) = self.idle.news(Instant::now(), self.pulse.session(), self.drain_within)
        {
            self.inlet.event(news);
        }
    }

    /// Waits for a pending JoinGroup before leaving. It blocks the coordinator connection, so
    /// LeaveGroup would not arrive, and this member would be assigned partitions for a whole
    /// session.
    fn await_answer(&mut self) {
        let deadline = Instant::now() + ANSWER_WITHIN.min(self.pulse.session() / 8);
        self.standing.leave();
        while self.standing.is_joining() {
            let left = time_left(deadline);
            if left.is_zero() {
                return;
            }
            match self.feed.next(left, 1) {
                Some(Kind::Assign(places)) => self.given(&places),
                Some(Kind::Revoke(places)) => self.taken(&places),
                Some(_) | None => {}
            }
        }
    }

    /// How long the loop may block on librdkafka.
    fn wait(&self) -> Duration {
        let now = Instant::now();
        let handoff = self.handoff.as_ref().map(Handoff::deadline);
        let looks = self.stalled_at().into_iter().chain(self.missing.ask_at());
        let looks = looks.filter(|_| handoff.is_none());
        let next = handoff.into_iter().chain(self.ledger.claims_at()).chain(looks);
        let next = next.chain(self.readers.resumes_at()).min();
        let left = next.map_or(Duration::MAX, |at| at.saturating_duration_since(now));
        left.min(self.pulse.wait_max())
    }

    // ---- Orders ----------------------------------------------------------------------------

    fn follow_orders(&mut self) {
        debug_assert!(
            !self.feed.holds_records(),
            "a restarted partition would receive stale records"
        );
        let Orders { starts, windows, claims, commits, found, leave, .. } = self.desk.take();
        let now = Instant::now();
        if !starts.is_empty() {
            self.start(starts);
        }
        for (claim, window) in windows {
            self.readers.credit(claim, window);
        }
        for ask in claims {
            if self.standing.ours().contains(&ask.partition) {
                self.ledger.ask(ask, now);
            } else {
                ask.refuse_revoked();
            }
        }
        for sight in found {
            match sight {
                Sight::Committed(id, found) => self.found(id, found),
                Sight::Bounds(position, bounds) => self.out_of_range(position, bounds),
                Sight::Topics(known) => self.topics_seen(known),
                Sight::Woken => self.is_waking = false,
                Sight::Recreated(topic) => self.recreated(&topic),
            }
        }
        for commit in commits {
            if let Some((id, lines)) = self.ledger.commit(commit, now) {
                self.send(id, lines);
            }
        }
        self.leave = leave;
    }

    /// Starts fetching each claim at its offset.
    fn start(&mut self, starts: Vec<(Claim, Offset)>) {
        // A revocation is pending. Assigning now would make the loss look like a planned handoff.
        if self.client.assignment_lost() {
            return;
        }
        let mut fresh = TopicPartitionList::new();
        for (claim, from) in starts {
            let is_read = self.readers.position(claim.partition).is_some();
            // The partition may have been revoked since the command was sent.
            let is_ours = self.standing.ours().contains(&claim.partition);
            if !is_ours || !self.readers.start(claim, from) {
                continue;
            }
            // An earlier claim's start can arrive after the partition was reassigned here. Do not
            // restart during a handoff: librdkafka would take the unassign as the answer to the
            // revocation.
            if is_read && self.handoff.is_none() {
                let result = self.read_anew(claim.partition, from);
                self.check("start fetching", result);
            } else {
                self.add(&mut fresh, claim.partition, from);
            }
        }
        if fresh.count() > 0 {
            let result = self.assign_also(&fresh);
            self.check("start fetching", result);
            // A newly fetched topic has a new handle, possibly at a reused address.
            self.intake.forget_topic_ids();
        }
    }

    /// Adds to the assignment. The eager protocol replaces it, so the other partitions restart at
    /// their positions.
    fn assign_also(&self, fresh: &TopicPartitionList) -> Result<(), Code> {
        if self.client.is_incremental() {
            return self.client.incremental_assign(fresh);
        }
        let mut all = TopicPartitionList::new();
        for (partition, position) in self.readers.positions() {
            self.add(&mut all, partition, position);
        }
        self.client.assign(&all)
    }

    // ---- Events ----------------------------------------------------------------------------

    fn serve_events(&mut self) {
        if let Some(until) = self.readers.full_until() {
            return self.desk.wait_until(until);
        }
        let (mut wait, mut served) = (self.wait(), 0);
        // Empty the feed before returning. A partition may restart at a lower offset before the
        // next call, and leftover records would then look new.
        loop {
            let left = self.readers.batch_max().saturating_sub(served);
            if left == 0 && !self.feed.holds_records() {
                return;
            }
            let Some(kind) = self.feed.next(wait, left) else { return };
            (wait, served) = (Duration::ZERO, served + 1);
            match kind {
                Kind::Message(message) => {
                    self.intake.take(message, &self.joining.topics, &mut self.readers);
                }
                Kind::End(place) => {
                    if let (Some(partition), Ok(next)) =
                        (self.partition(&place), u64::try_from(place.offset))
                    {
                        self.readers.pass(partition, Offset::new(next));
                    }
                }
                Kind::Assign(places) => return self.given(&places),
                Kind::Revoke(places) => return self.taken(&places),
                Kind::Committed(id, partitions, result) => self.answered(id, &partitions, result),
                Kind::Failed { code, reason, place } => self.failed(code, &reason, place.as_ref()),
                Kind::Other => {}
            }
        }
    }

    fn hand_on(&mut self) {
        let waker = waker_ref(&self.desk);
        let accepts = || self.inlet.poll_ready(&mut Context::from_waker(&waker)).is_ready();
        while let Some((claim, chunk)) = self.readers.give(accepts) {
            self.inlet.event(Event::Records(claim, chunk));
        }
        self.desk.set_buffered_bytes(self.readers.held_bytes());
        self.readers.steps(Instant::now(), &mut self.steps);
        if !self.steps.is_empty() {
            self.pause_and_resume();
        }
        if !self.is_waking && !self.resumed.is_empty() {
            self.is_waking = self.wake_fetchers();
        }
    }

    fn pause_and_resume(&mut self) {
        let (mut pause, mut resume) = (TopicPartitionList::new(), TopicPartitionList::new());
        for step in std::mem::take(&mut self.steps) {
            let (list, partition) = match step {
                Step::Pause(partition) => (&mut pause, partition),
                Step::Resume(partition) => {
                    self.resumed.insert(partition);
                    (&mut resume, partition)
                }
            };
            list.add_partition(self.topic(partition), number(partition));
        }
        self.check("pause partitions", self.client.pause(&pause));
        self.check("resume partitions", self.client.resume(&resume));
    }

    /// Ends the run if librdkafka refused a call, which would otherwise silently stall a partition.
    fn check(&self, doing: &str, result: Result<(), Code>) {
        if let Err(code) = result {
            let operation = format!("{doing} for subscription \"{}\"", self.joining.group);
            self.inlet.event(Event::Failed(from_code(operation, code)));
        }
    }

    // ---- Names -----------------------------------------------------------------------------

    fn topic(&self, partition: PartitionId) -> &str {
        &self.joining.topics[partition.log.get() as usize]
    }

    fn log_of(&self, topic: &str) -> Option<usize> {
        self.joining.topics.iter().position(|known| known == topic)
    }

    fn partition(&self, place: &Place) -> Option<PartitionId> {
        Some(partition_id(self.log_of(&place.topic)?, place.partition))
    }

    fn partitions(&self, places: &[Place]) -> Vec<PartitionId> {
        places.iter().filter_map(|place| self.partition(place)).collect()
    }

    fn add(&self, list: &mut TopicPartitionList, partition: PartitionId, offset: Offset) {
        let mut element = list.add_partition(self.topic(partition), number(partition));
        // The offset came from Kafka, so it is valid.
        let _ = element.set_offset(Start::Offset(offset.get().cast_signed()));
    }

    fn one(&self, partition: PartitionId) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        list.add_partition(self.topic(partition), number(partition));
        list
    }
}

#[cfg(test)]
mod tests;
