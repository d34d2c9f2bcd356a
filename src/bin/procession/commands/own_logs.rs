//! Reads a subscription's park, controls and progress logs for `status` and `explain`.

use std::collections::BTreeMap;
use std::sync::Arc;

use procession::consumer::Control;
use procession::dead_letter::GroupLetters;
use procession::{Letters, Log, Progress};
#[cfg(feature = "kafka")]
use procession_core::production::controls_in_log;
use procession_core::production::{Role, is_overflowed, read_overflowed};

use crate::error::CliError;
use crate::location::{Location, LogArgs, Readable, with_login_of};
use crate::output::note;

/// A group's entry, and the log that has it.
pub(super) type Entry = (Location, GroupLetters);

/// The logs that the production call keeps beside a source. Each is opened and listed once, also for several topics.
///
/// A missing log is no error, because the subscription may use another. One that cannot be read is noted.
pub(super) struct OwnLogs<'a> {
    source: &'a LogArgs,
    /// The entries of the logs that `--park` names, which replace every subscription's own.
    named: Option<Arc<[Entry]>>,
    /// By the log's name.
    opened: BTreeMap<String, Lookup<Arc<dyn Log>>>,
    /// By subscription.
    letters: BTreeMap<String, Lookup<Arc<[Entry]>>>,
    controls: BTreeMap<String, Vec<Control>>,
}

#[derive(Clone)]
pub(super) enum Lookup<T> {
    Found(T),
    Missing,
    /// The cause has been noted.
    Unreadable,
}

impl<'a> OwnLogs<'a> {
    /// Fails if one of the `park_logs` cannot be read.
    pub(super) async fn new(source: &'a LogArgs, park_logs: &[Location]) -> Result<Self, CliError> {
        let mut entries = Vec::new();
        for location in park_logs {
            let with_login = with_login_of(&source.location, location);
            let log = Readable::open(&with_login, &source.client).await?.log();
            let groups = Letters::new(log).list().await?;
            entries.extend(groups.into_iter().map(|group| (location.clone(), group)));
        }
        Ok(Self {
            source,
            named: (!park_logs.is_empty()).then(|| entries.into()),
            opened: BTreeMap::new(),
            letters: BTreeMap::new(),
            controls: BTreeMap::new(),
        })
    }

    /// Entries that include the subscription's. Its own park log is read only if its progress has parked keys.
    pub(super) async fn letters(
        &mut self,
        subscription: &str,
        progress: &[Option<Progress>],
    ) -> Lookup<Arc<[Entry]>> {
        if let Some(entries) = &self.named {
            return Lookup::Found(Arc::clone(entries));
        }
        if !progress.iter().flatten().any(Progress::has_parked_groups) {
            return Lookup::Missing;
        }
        if !self.letters.contains_key(subscription) {
            let listed = self.list(subscription).await;
            self.letters.insert(subscription.to_owned(), listed);
        }
        self.letters[subscription].clone()
    }

    async fn list(&mut self, subscription: &str) -> Lookup<Arc<[Entry]>> {
        let log = match self.open(Role::Parked, subscription).await {
            Lookup::Found(log) => log,
            Lookup::Missing => return Lookup::Missing,
            Lookup::Unreadable => return Lookup::Unreadable,
        };
        let location = self.source.own_location(Role::Parked, subscription);
        match Letters::new(log).of_subscription(subscription).list().await {
            Ok(groups) if groups.is_empty() => Lookup::Missing,
            Ok(groups) => {
                Lookup::Found(groups.into_iter().map(|group| (location.clone(), group)).collect())
            }
            Err(error) => unreadable(Role::Parked, subscription, &error.into()),
        }
    }

    /// The stored pauses and limits. Only a topic keeps them in another log.
    pub(super) async fn controls(&mut self, source: &Readable, subscription: &str) -> Vec<Control> {
        if !self.controls.contains_key(subscription) {
            let read = match source {
                Readable::File(log) => log.stored_controls(subscription),
                #[cfg(feature = "postgres")]
                Readable::Postgres(log) => log.stored_controls(subscription).await,
                #[cfg(feature = "kafka")]
                Readable::Kafka(_) => match self.open(Role::Controls, subscription).await {
                    Lookup::Found(log) => controls_in_log(log, subscription).await,
                    Lookup::Missing | Lookup::Unreadable => Ok(Vec::new()),
                },
            };
            let controls = read.unwrap_or_else(|error| {
                unreadable::<()>(Role::Controls, subscription, &error.into());
                Vec::new()
            });
            self.controls.insert(subscription.to_owned(), controls);
        }
        self.controls[subscription].clone()
    }

    /// Replaces each progress that points into the subscription's progress log with the whole of it.
    pub(super) async fn complete(&mut self, subscription: &str, progress: &mut [Option<Progress>]) {
        for committed in progress.iter_mut().flatten().filter(|progress| is_overflowed(progress)) {
            let Lookup::Found(log) = self.open(Role::Progress, subscription).await else { return };
            match read_overflowed(log, committed).await {
                Ok(Some(whole)) => *committed = whole,
                Ok(None) => {}
                Err(error) => {
                    unreadable::<()>(Role::Progress, subscription, &error.into());
                    return;
                }
            }
        }
    }

    async fn open(&mut self, role: Role, subscription: &str) -> Lookup<Arc<dyn Log>> {
        let name = role.log_name(subscription);
        if !self.opened.contains_key(&name) {
            let lookup = match self.source.read_own(role, subscription).await {
                Ok(log) => log.map_or(Lookup::Missing, |log| Lookup::Found(log.log())),
                Err(error) => unreadable(role, subscription, &error),
            };
            self.opened.insert(name.clone(), lookup);
        }
        self.opened[&name].clone()
    }
}

fn unreadable<T>(role: Role, subscription: &str, error: &CliError) -> Lookup<T> {
    let content = match role {
        Role::Parked => "parked keys",
        Role::Controls => "pauses",
        Role::Progress => "isolated keys",
    };
    note(&format!("the {content} of subscription {subscription:?} are not shown: {error}"));
    Lookup::Unreadable
}
