//! Runs the requests of a pool's members on a thread and a connection of their own.
//!
//! All requests of a round are one transaction, so no member waits for the commit of another.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{Error, Leaseholder};
use sqlx::postgres::PgRow;
use tokio::sync::{Notify, mpsc};

use super::beats::Beats;
use super::connection::Connection;
use super::pace::gather_for;
use super::rows::{COLUMNS, leaseholder};
use super::statements::{Renewal, Round};
use crate::db::{Db, column, runtime_gone};
use crate::history::History;
use crate::per_pool::PerPool;

static HEARTBEATS: PerPool<Heartbeat> = PerPool::new();

/// The thread ends when this is dropped and the last statement has run.
pub(super) struct Heartbeat(mpsc::UnboundedSender<Request>);

pub(super) struct Renew {
    pub(super) operation: String,
    /// Runs unless a beat stands for it.
    pub(super) renewal: Renewal,
    /// Makes the member renew now.
    pub(super) due: Arc<Notify>,
}

pub(super) struct Leave {
    pub(super) operation: String,
    pub(super) subscription: String,
    pub(super) member: u64,
    pub(super) lease: Duration,
}

#[derive(Clone, Default)]
pub(super) struct Answer {
    pub(super) members: Vec<Leaseholder>,
    /// `None` without members.
    pub(super) history: Option<History>,
}

type Reply<T> = oneshot::Sender<Result<T, Error>>;

enum Request {
    Renew(Box<Renew>, Reply<Answer>),
    Leave(Leave, Reply<()>),
}

struct Task {
    connection: Connection,
    beats: Beats,
    due: HashMap<u64, Arc<Notify>>,
}

impl Heartbeat {
    pub(super) fn of(db: &Db) -> std::io::Result<Arc<Self>> {
        HEARTBEATS.get(db, || Self::start(db.clone()))
    }

    fn start(db: Db) -> std::io::Result<Self> {
        let (sender, requests) = mpsc::unbounded_channel();
        let (ready, is_ready) = std::sync::mpsc::channel();
        // The runtime is built on the thread, because dropping one in a task panics.
        thread::Builder::new().name("procession-heartbeat".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    drop(ready);
                    runtime.block_on(async { Task::new(db).serve(requests).await });
                }
                Err(error) => _ = ready.send(error),
            }
        })?;
        is_ready.recv().map_or(Ok(Self(sender)), Err)
    }

    /// Dropping the future does not cancel the renewal.
    pub(super) async fn renew(&self, renew: Renew) -> Result<Answer, Error> {
        let (reply, result) = oneshot::channel();
        _ = self.0.send(Request::Renew(Box::new(renew), reply));
        result.await.unwrap_or_else(|_| Err(runtime_gone()))
    }

    /// Dropping the future does not cancel the statement.
    pub(super) async fn leave(&self, leave: Leave) -> Result<(), Error> {
        let (reply, result) = oneshot::channel();
        _ = self.0.send(Request::Leave(leave, reply));
        result.await.unwrap_or_else(|_| Err(runtime_gone()))
    }
}

impl Task {
    fn new(pool: Db) -> Self {
        Self { connection: Connection::new(pool), beats: Beats::new(), due: HashMap::new() }
    }

    async fn serve(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        let mut queued = Vec::new();
        while !queued.is_empty() || requests.recv_many(&mut queued, usize::MAX).await > 0 {
            queued.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            self.beats.check(queued.iter().map(Request::member), Instant::now());
            self.gather(&mut queued, &mut requests).await;
            queued = self.run(queued).await;
        }
    }

    /// Asks the other members to renew now. They then keep renewing at the same moments.
    async fn gather(
        &self,
        queued: &mut Vec<Request>,
        requests: &mut mpsc::UnboundedReceiver<Request>,
    ) {
        let mut missing: HashSet<_> = self.beats.others(Instant::now()).collect();
        queued.iter().for_each(|request| _ = missing.remove(&request.member()));
        missing.iter().filter_map(|id| self.due.get(id)).for_each(|due| due.notify_waiters());
        let until = tokio::time::Instant::now() + gather_for(shortest_lease(queued));
        while !missing.is_empty()
            && let Ok(Some(request)) = tokio::time::timeout_at(until, requests.recv()).await
        {
            missing.remove(&request.member());
            queued.push(request);
        }
    }

    /// Answers the requests. Returns those for which the beat could not stand after all.
    async fn run(&mut self, mut requests: Vec<Request>) -> Vec<Request> {
        let leaves = requests.iter().filter(|it| matches!(it, Request::Leave(..)));
        let leaving: HashSet<_> = leaves.map(Request::member).collect();
        requests.retain(|it| matches!(it, Request::Leave(..)) || !leaving.contains(&it.member()));
        // All pools take the locks of their subscriptions in the same order.
        requests.sort_by(|a, b| a.subscription().cmp(b.subscription()));

        let (heartbeat, sent_at) = (self.beats.id(), Instant::now());
        let (mut round, mut beaten) = (Round::new(heartbeat), HashSet::new());
        for request in &requests {
            match request {
                Request::Renew(renew, _) if self.is_covered(&renew.renewal) => {
                    beaten.insert(renew.renewal.member.id);
                    round.beat_for(&renew.renewal.subscription);
                }
                Request::Renew(renew, _) => {
                    self.due.insert(renew.renewal.member.id, Arc::clone(&renew.due));
                    self.beats.attach(&renew.renewal.member, sent_at);
                    round.renew(&renew.renewal);
                }
                Request::Leave(leave, _) => {
                    self.due.remove(&leave.member);
                    round.leave(&leave.subscription, leave.member);
                }
            }
        }
        let (statement, lease) = (round.finish(self.beats.gap_max()), shortest_lease(&requests));
        let rows = self.connection.run(requests[0].operation(), statement, lease).await;
        let mut answers = match rows.and_then(|rows| Answers::decode(&rows, heartbeat)) {
            Ok(answers) => answers,
            Err(error) => {
                requests.into_iter().for_each(|request| request.fail(&error));
                return Vec::new();
            }
        };

        let mut again = Vec::new();
        for request in requests {
            match request {
                Request::Leave(leave, reply) => {
                    self.beats.left(leave.member);
                    _ = reply.send(Ok(()));
                }
                Request::Renew(renew, reply) => {
                    let Renewal { subscription, member, wanted, .. } = &renew.renewal;
                    let answer = if !beaten.contains(&member.id) {
                        answers.own.remove(&member.id)
                    } else if answers.renewed.contains(&member.id) {
                        answers.shared.get(subscription.as_bytes()).cloned()
                    } else {
                        self.beats.attach(member, sent_at);
                        again.push(Request::Renew(renew, reply));
                        continue;
                    };
                    self.beats.answered(member, wanted.is_empty(), sent_at, Instant::now());
                    _ = reply.send(Ok(answer.unwrap_or_default()));
                }
            }
        }
        if !beaten.is_empty() && answers.renewed.is_empty() {
            self.beats.take_new_id();
        }
        again
    }

    fn is_covered(&self, renewal: &Renewal) -> bool {
        renewal.wanted.is_empty() && self.beats.covers(&renewal.member)
    }
}

impl Request {
    fn member(&self) -> u64 {
        match self {
            Self::Renew(renew, _) => renew.renewal.member.id,
            Self::Leave(leave, _) => leave.member,
        }
    }

    fn subscription(&self) -> &str {
        match self {
            Self::Renew(renew, _) => &renew.renewal.subscription,
            Self::Leave(leave, _) => &leave.subscription,
        }
    }

    fn operation(&self) -> &str {
        match self {
            Self::Renew(renew, _) => &renew.operation,
            Self::Leave(leave, _) => &leave.operation,
        }
    }

    fn fail(self, error: &Error) {
        let error = error.clone();
        match self {
            Self::Renew(_, reply) => _ = reply.send(Err(error)),
            Self::Leave(_, reply) => _ = reply.send(Err(error)),
        }
    }
}

fn shortest_lease(requests: &[Request]) -> Duration {
    let lease = |request: &Request| match request {
        Request::Renew(renew, _) => renew.renewal.member.lease,
        Request::Leave(leave, _) => leave.lease,
    };
    requests.iter().map(lease).min().unwrap_or_default()
}

impl Answer {
    fn add(&mut self, row: &PgRow) -> Result<(), Error> {
        self.members.push(leaseholder(row)?);
        if self.history.is_none() {
            self.history = Some(History::at(row, COLUMNS)?);
        }
        Ok(())
    }
}

/// The result of a round.
#[derive(Default)]
struct Answers {
    /// By member, the results of the members' own renewals.
    own: HashMap<u64, Answer>,
    /// By subscription, the result of the beat.
    shared: HashMap<Vec<u8>, Answer>,
    /// The members whose leases the beat has extended.
    renewed: HashSet<u64>,
}

impl Answers {
    fn decode(rows: &[PgRow], heartbeat: i64) -> Result<Self, Error> {
        let mut answers = Self::default();
        for row in rows {
            let id: Option<i64> = column(row, COLUMNS + 3)?;
            if let Some(subscription) = column(row, COLUMNS + 2)? {
                answers.shared.entry(subscription).or_default().add(row)?;
                if id == Some(heartbeat) {
                    answers.renewed.insert(column::<i64>(row, 0)?.cast_unsigned());
                }
            } else if let Some(member) = id {
                answers.own.entry(member.cast_unsigned()).or_default().add(row)?;
            }
        }
        Ok(answers)
    }
}
