//! The thread that owns the consumer: the only one that polls it, and answers the group.
//!
//! ```text
//!  orders of others (desk) ──> starts · windows · claims · commits
//!  events of librdkafka ─────> records · ends · assign · revoke · answers · failures
//! ```
//! It waits for nobody: a drain is a future that it polls between events.
//!
//! ```text
//!  claims.rs    what is committed, looked up and written
//!  group.rs     partitions come and go
//!  looks.rs     questions whose answers may take their time
//!  trouble.rs   what fails
//! ```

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
use procession_core::{Claim, Error, Event, Inlet, Offset, OutOfRange, PartitionId};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset as Start, TopicPartitionList};

pub(super) use self::looks::Sight;
use super::Joining;
use super::desk::{Desk, Orders};
use super::handoff::Handoff;
use super::home::Home;
use super::idle::Idle;
use super::intake::Intake;
use super::ledger::Ledger;
use super::missing::Missing;
use super::pulse::Pulse;
use super::readers::{Readers, Step, partition_id};
use super::standing::Standing;
use crate::clock;
use crate::errors::kind_of;
use crate::native::{Feed, GroupClient, Kind, Place};

/// Two of Kafka's own heartbeats: with the first one the others hear that somebody joins.
const ANSWER_WITHIN: Duration = Duration::from_secs(6);

pub(super) struct Owner {
    /// First, so that it is dropped before the client.
    feed: Feed,
    client: Arc<GroupClient>,
    /// Threads that wait for answers. They end by themselves, within seconds.
    looks: Vec<JoinHandle<()>>,
    desk: Arc<Desk>,
    inlet: Arc<dyn Inlet>,
    home: Home,
    /// The topics by [`LogId`](procession_core::LogId), and what else a client needs to join.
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
    /// Partitions whose position librdkafka takes for out of range, and when to look after them.
    stalled: Vec<(Instant, PartitionId)>,
    missing: Missing,
    check_ids_at: Instant,
    handoff: Option<Handoff>,
    /// Not ours any more, and librdkafka was not told yet; where they were read.
    forgotten: Vec<(PartitionId, Offset)>,
    pulse: Pulse,
    /// It was told that no turn starts.
    waits: bool,
    leave: Option<oneshot::Sender<()>>,
}

/// How the owner is to behave.
#[derive(Clone, Copy, Debug)]
pub(super) struct Manner {
    pub(super) out_of_range: OutOfRange,
    pub(super) session: Duration,
    pub(super) drain_within: Duration,
}

/// Leaves the group, which takes as long as its coordinator. Also if what runs here has panicked: an
/// executor may, and it is given its records here.
impl Drop for Owner {
    fn drop(&mut self) {
        // Dropped unanswered: whoever still asks is told that nobody is there.
        drop(self.desk.close());
        // The group may still wait for an answer, and librdkafka for it before it leaves.
        if thread::panicking() {
            // Nobody could do anything about an error.
            let _ = match self.client.is_incremental() {
                true => self.client.incremental_unassign(&TopicPartitionList::new()),
                false => self.client.unassign(),
            };
        } else {
            let acts = self.standing.handed_over();
            self.act(acts);
        }
        for look in self.looks.drain(..) {
            // One that panicked has let go of the consumer as well.
            let _ = look.join();
        }
    }
}

impl Owner {
    pub(super) fn new(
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
            idle: Idle::Joins(Instant::now()),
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

    /// Until the member leaves. The consumer is closed when this returns.
    pub(super) fn run(mut self) {
        while self.round().is_continue() {}
    }

    /// Does what there is to do, and waits for more. Breaks when the member is to leave.
    fn round(&mut self) -> ControlFlow<()> {
        self.look_around();
        self.follow_orders();
        if self.leave.is_some() {
            self.await_answer();
            return ControlFlow::Break(());
        }
        // Before the wait for events: an order may have made room for records that are here.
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
        // It may have run out since the last look, and turns wait for it then.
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

    /// Nothing reaches the group on the connection on which the answer is awaited, not even that we leave: it would
    /// give us partitions, and miss us for a whole session. So the answer is waited for, as long as the others may
    /// need to hear that somebody joins.
    fn await_answer(&mut self) {
        let deadline = Instant::now() + ANSWER_WITHIN.min(self.pulse.session() / 8);
        self.standing.leave();
        while self.standing.is_joining() {
            let left = deadline.saturating_duration_since(Instant::now());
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

    /// How long there is nothing to do but to wait for events.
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
                claims::not_ours(ask);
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

    /// Reads these from here on.
    fn start(&mut self, starts: Vec<(Claim, Offset)>) {
        // The news is on its way. To assign anything now would make it look like a planned handoff.
        if self.client.assignment_lost() {
            return;
        }
        let mut fresh = TopicPartitionList::new();
        for (claim, from) in starts {
            let is_read = self.readers.position(claim.partition).is_some();
            // What was taken away meanwhile is nobody's to start.
            let is_ours = self.standing.ours().contains(&claim.partition);
            if !is_ours || !self.readers.start(claim, from) {
                continue;
            }
            // The start of an earlier claim may come so late that the partition is ours again. During a
            // handoff the library would take this for the answer to the group.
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
            // A topic that nobody read for a while has a new one, perhaps one that was another's.
            self.intake.forget_topic_ids();
        }
    }

    /// Under the eager protocol an assignment is always whole: the others go on where they stand.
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
        // A partition may begin anew, further below, before the next events are served. Records that were taken
        // before that would pass for new ones then, so none is left.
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

    /// What librdkafka refuses would leave a partition unread, and nobody would know.
    fn check(&self, doing: &str, result: Result<(), Code>) {
        if let Err(code) = result {
            let error = Error::new(
                kind_of(code),
                format!("{doing} for subscription \"{}\"", self.joining.group),
            );
            self.inlet.event(Event::Failed(error.with_hint(code.to_string())));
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
        // Kafka's offsets are what this one was made of.
        let _ = element.set_offset(Start::Offset(offset.get().cast_signed()));
    }

    fn one(&self, partition: PartitionId) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        list.add_partition(self.topic(partition), number(partition));
        list
    }
}

/// Kafka's number of a partition that came from Kafka.
const fn number(partition: PartitionId) -> i32 {
    partition.partition.get().cast_signed()
}

#[cfg(test)]
mod tests;
