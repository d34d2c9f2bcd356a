//! Runs the statements of a pool's members in order, on a thread and a connection of their own.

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
use super::statements::{self, Renewal};
use crate::db::{Db, Statement, column, runtime_gone};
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

#[derive(Clone, Default)]
pub(super) struct Answer {
    pub(super) members: Vec<Leaseholder>,
    /// `None` without members.
    pub(super) history: Option<History>,
}

type Reply<T> = oneshot::Sender<Result<T, Error>>;

enum Request {
    Renew(Box<Renew>, Reply<Answer>),
    Leave {
        operation: String,
        member: u64,
        statement: Statement,
        lease: Duration,
        reply: Reply<()>,
    },
}

struct Task {
    connection: Connection,
    beats: Beats,
    due: HashMap<u64, Arc<Notify>>,
    /// The renewals for which the next beat stands.
    waiting: Vec<(Box<Renew>, Reply<Answer>)>,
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
    pub(super) async fn leave(
        &self,
        operation: String,
        member: u64,
        statement: Statement,
        lease: Duration,
    ) -> Result<(), Error> {
        let (reply, result) = oneshot::channel();
        _ = self.0.send(Request::Leave { operation, member, statement, lease, reply });
        result.await.unwrap_or_else(|_| Err(runtime_gone()))
    }
}

impl Task {
    fn new(pool: Db) -> Self {
        Self {
            connection: Connection::new(pool),
            beats: Beats::new(),
            due: HashMap::new(),
            waiting: Vec::new(),
        }
    }

    async fn serve(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        let mut queued = Vec::new();
        while requests.recv_many(&mut queued, usize::MAX).await > 0 {
            self.beats.check(queued.iter().map(Request::member), Instant::now());
            for request in queued.drain(..) {
                self.take(request).await;
            }
            if !self.waiting.is_empty() {
                self.gather(&mut requests).await;
                self.beat().await;
            }
        }
    }

    /// Asks the other members to renew now. They then keep renewing at the same moments.
    async fn gather(&mut self, requests: &mut mpsc::UnboundedReceiver<Request>) {
        let mut missing: HashSet<_> = self.beats.others(Instant::now()).collect();
        let mut queued: Vec<_> = std::iter::from_fn(|| requests.try_recv().ok()).collect();
        for (renew, _) in &self.waiting {
            missing.remove(&renew.renewal.member.id);
        }
        for request in &queued {
            missing.remove(&request.member());
        }
        missing.iter().filter_map(|id| self.due.get(id)).for_each(|due| due.notify_waiters());
        let lease = self.waiting.iter().map(|(renew, _)| renew.renewal.member.lease).min();
        let until = tokio::time::Instant::now() + gather_for(lease.unwrap_or_default());
        while !missing.is_empty()
            && let Ok(Some(request)) = tokio::time::timeout_at(until, requests.recv()).await
        {
            missing.remove(&request.member());
            queued.push(request);
        }
        for request in queued {
            self.take(request).await;
        }
    }

    async fn take(&mut self, request: Request) {
        match request {
            Request::Renew(renew, reply)
                if renew.renewal.wanted.is_empty() && self.beats.covers(&renew.renewal.member) =>
            {
                self.waiting.push((renew, reply));
            }
            Request::Renew(renew, reply) => _ = reply.send(self.renew_alone(*renew).await),
            Request::Leave { operation, member, statement, lease, reply } => {
                self.due.remove(&member);
                self.waiting.retain(|(renew, _)| renew.renewal.member.id != member);
                let result = self.connection.run(&operation, statement, lease).await;
                if result.is_ok() {
                    self.beats.left(member);
                }
                _ = reply.send(result.map(drop));
            }
        }
    }

    async fn renew_alone(&mut self, renew: Renew) -> Result<Answer, Error> {
        let Renew { operation, renewal, due } = renew;
        let member = &renewal.member;
        self.due.insert(member.id, due);
        let sent_at = Instant::now();
        self.beats.attach(member, sent_at);
        let statement = statements::renew(&renewal, self.beats.id());
        let rows = self.connection.run(&operation, statement, member.lease).await?;
        let mut answer = Answer::default();
        rows.iter().try_for_each(|row| answer.add(row))?;
        self.beats.answered(member, renewal.wanted.is_empty(), sent_at, Instant::now());
        Ok(answer)
    }

    /// Answers the waiting renewals.
    async fn beat(&mut self) {
        let waiting = std::mem::take(&mut self.waiting);
        let renewals = || waiting.iter().map(|(renew, _)| &renew.renewal);
        let Some(lease) = renewals().map(|it| it.member.lease).min() else { return };
        let names: HashSet<_> = renewals().map(|it| it.subscription.as_str()).collect();
        let statement = statements::beat(self.beats.id(), self.beats.gap_max(), names);
        let sent_at = Instant::now();
        let rows = self.connection.run(&waiting[0].0.operation, statement, lease).await;
        let beaten = rows.and_then(|rows| Beaten::decode(&rows, self.beats.id()));
        if beaten.as_ref().is_ok_and(|it| it.renewed.is_empty()) {
            self.beats = Beats::new();
        }
        for (renew, reply) in waiting {
            let answer = match &beaten {
                Ok(beaten) if beaten.renewed.contains(&renew.renewal.member.id) => {
                    self.beats.answered(&renew.renewal.member, true, sent_at, Instant::now());
                    Ok(beaten
                        .answers
                        .get(renew.renewal.subscription.as_bytes())
                        .cloned()
                        .unwrap_or_default())
                }
                Ok(_) => self.renew_alone(*renew).await,
                Err(error) => Err(error.clone()),
            };
            _ = reply.send(answer);
        }
    }
}

impl Request {
    fn member(&self) -> u64 {
        match self {
            Self::Renew(renew, _) => renew.renewal.member.id,
            Self::Leave { member, .. } => *member,
        }
    }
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

/// The result of a beat.
#[derive(Default)]
struct Beaten {
    /// By subscription.
    answers: HashMap<Vec<u8>, Answer>,
    /// The members whose leases it has extended.
    renewed: HashSet<u64>,
}

impl Beaten {
    fn decode(rows: &[PgRow], heartbeat: i64) -> Result<Self, Error> {
        let mut beaten = Self::default();
        for row in rows {
            beaten.answers.entry(column(row, COLUMNS + 2)?).or_default().add(row)?;
            if column::<Option<i64>>(row, COLUMNS + 3)? == Some(heartbeat) {
                beaten.renewed.insert(column::<i64>(row, 0)?.cast_unsigned());
            }
        }
        Ok(beaten)
    }
}
