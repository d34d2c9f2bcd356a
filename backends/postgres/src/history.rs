//! Tells in which history of the database a consumer made its claims, so that its writes can be refused in another.
//!
//! A promotion or a restore changes the *origin*, which ends all claims. A server that has only restarted may be a
//! restored copy too. The log's ticks show that, unless only an inbox has lost writes. So with an inbox on the same
//! server, each restart ends the claims.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use procession_core::{Epoch, Error, Key, LogUuid, Partition};
use sqlx::postgres::PgRow;

use crate::db::{Db, Statement, column, one};

/// An answer of `procession_log_here`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History {
    origin: Arc<str>,
    started_us: i64,
}

/// The arguments of `procession_log_expect`. The default is true in any history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Expected {
    /// A log's id, and its newest tick that this process has seen.
    seen: Option<(i32, i64)>,
    origin: Option<Arc<str>>,
    started_us: Option<i64>,
}

/// Why the appends of a handle are refused in another history.
#[derive(Clone)]
pub(crate) enum Fence {
    /// They are a consumer's outputs or dead letters. It retries them until it has lost its claims.
    Claims(Arc<Claims>),
    Pinned(History),
}

/// The claims of one consumer.
pub(crate) struct Claims {
    /// The id of its first log, and the newest tick of it that this process has seen.
    seen: Box<dyn Fn() -> (i32, i64) + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    claims: HashMap<(LogUuid, Partition), Claim>,
    count: u64,
    ends_at_restart: bool,
}

/// The newest claim of a partition.
struct Claim {
    number: u64,
    epoch: Epoch,
    history: History,
    is_held: bool,
}

impl History {
    pub(crate) async fn read(db: &Db) -> Result<Self, Error> {
        let statement = Statement::new("SELECT * FROM procession_log_here()");
        Self::at(one(&db.retry("identify the database".to_owned(), statement).await?)?, 0)
    }

    /// Decodes the two columns from `index` on.
    pub(crate) fn at(row: &PgRow, index: usize) -> Result<Self, Error> {
        Ok(Self { origin: column::<&str>(row, index)?.into(), started_us: column(row, index + 1)? })
    }
}

impl Expected {
    pub(crate) fn bind(&self, statement: Statement) -> Statement {
        let (log, tick) = self.seen.unzip();
        statement.bind(log).bind(tick).bind(self.origin.as_deref()).bind(self.started_us)
    }
}

impl Fence {
    pub(crate) fn expected(&self) -> Expected {
        match self {
            Self::Claims(claims) => claims.expected(),
            Self::Pinned(History { origin, started_us }) => Expected {
                seen: None,
                origin: Some(Arc::clone(origin)),
                started_us: Some(*started_us),
            },
        }
    }
}

impl Claims {
    pub(crate) fn new(seen: impl Fn() -> (i32, i64) + Send + Sync + 'static) -> Self {
        Self { seen: Box::new(seen), state: Mutex::default() }
    }

    /// The lowest epoch for the next claim. A failover can lose the last one, and its turns may still run.
    pub(crate) fn floor(&self, key: &Key) -> Option<Epoch> {
        self.lock().claims.get(&(key.log, key.partition))?.epoch.next()
    }

    pub(crate) fn add(&self, key: &Key, epoch: Epoch, history: History) {
        let mut state = self.lock();
        state.count += 1;
        let claim = Claim { number: state.count, epoch, history, is_held: true };
        state.claims.insert((key.log, key.partition), claim);
    }

    /// Takes the partitions that the member holds, which are sorted, and the history in which it has renewed its lease.
    /// Returns whether it must give them up.
    pub(crate) fn have_ended(&self, held: &[(LogUuid, Partition)], now: &History) -> bool {
        let mut state = self.lock();
        let (ends_at_restart, mut have_ended) = (state.ends_at_restart, false);
        for (partition, claim) in &mut state.claims {
            claim.is_held &= held.binary_search(partition).is_ok();
            let has_restarted = claim.history.started_us != now.started_us;
            let is_lost = claim.history.origin != now.origin || ends_at_restart && has_restarted;
            have_ended |= claim.is_held && is_lost;
        }
        have_ended
    }

    /// See [`ClaimHistory::tie_to_server`](procession_core::ClaimHistory::tie_to_server).
    pub(crate) async fn tie_to_server(
        &self,
        db: &Db,
        key: &Key,
        started_us: i64,
    ) -> Result<Option<i64>, Error> {
        let claimed_us =
            self.lock().claims.get(&(key.log, key.partition)).map(|it| it.history.started_us);
        // The server may have failed over between the claim and the inbox's question.
        if claimed_us != Some(started_us) && History::read(db).await?.started_us != started_us {
            return Ok(None);
        }
        self.lock().ends_at_restart = true;
        Ok(claimed_us)
    }

    /// For a commit. It compares the origin of each claim itself.
    pub(crate) fn expected_of_commit(&self) -> Expected {
        Expected { origin: None, ..self.expected() }
    }

    /// The history of the oldest claim that is held, or else of the last one.
    fn expected(&self) -> Expected {
        let state = self.lock();
        let claims = || state.claims.values();
        let oldest = claims().filter(|it| it.is_held).min_by_key(|it| it.number);
        let history = oldest.or_else(|| claims().max_by_key(|it| it.number)).map(|it| &it.history);
        Expected {
            seen: Some((self.seen)()),
            origin: history.map(|it| Arc::clone(&it.origin)),
            started_us: history.filter(|_| state.ends_at_restart).map(|it| it.started_us),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
