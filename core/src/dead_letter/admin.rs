//! The operator API: lists, redrives and discards dead letters.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::control::{ControlRecord, Target};
use super::expiry::is_release;
use super::failures::Failures;
use super::heads::{Head, Heads};
use super::index::{IndexBuilder, PartitionIndex};
use super::letter::Letter;
use super::passed::{Passed, Passes};
use super::renames::Renames;
use super::replaced::{Replaced, Sources};
use super::replacement::Replacement;
use super::scan::{append_all, append_one, end_of, for_each};
use super::selector::{Listed, Whose};
use super::tenants::{StoredTenant, Tenancy, TenantFunctions};
use super::users::has_id;
use crate::log::{Log, Position};
use crate::runtime::BoxFuture;
use crate::sorted_map::SortedMap;
use crate::store::Key;
use crate::types::{
    GroupKey, Headers, LetterKind, LogUuid, Offset, Partition, Stored, TenantRule, UNKEYED_GROUP,
};
use crate::{Error, ErrorKind, Remedy, wording};

/// How often a partition is read if retention removes records meanwhile.
const READS_MAX: u32 = 4;

/// Inspects and manages a dead-letter or park log: the records that failed, and those held behind
/// them.
///
/// Commands such as [`redrive`](Self::redrive) are appended to the log, and are as durable as its
/// other records when the call returns. The consumer that owns the source partition carries them
/// out: immediately if it is running, otherwise when it next starts. The call does not wait for
/// that.
///
/// A command covers the letters that are in the log when it is called. Records that are parked behind
/// them before the consumer reads the command are never dropped: they run, in order. During a redrive,
/// a command applies to every attempt that starts after the consumer's log handle has learned of it: at once
/// in the process that writes a file log, a moment later elsewhere, and always when a pause ends.
///
/// A command acts on one subscription. If several share the log and the command selects letters of more than one, it
/// writes nothing and fails with [`Config`](ErrorKind::Config); choose one with
/// [`of_subscription`](Self::of_subscription).
///
/// A record that fails after a command stays in the log. A redrive that follows a discard does not
/// run the discarded records. Newer records of a group wait until the command's completion is
/// durable.
///
/// After a resize, a group may be listed once for each partition. A redrive or discard of its key
/// covers all of them, in the original order. A command for only a later partition waits until the
/// earlier records are finished, and is reported as `Warning::BarrierWaits`. Releasing the later
/// part lets the key's newer records pass both.
///
/// A list takes two passes over the log, and up to four while a discard is pending. Clones share the log handle.
///
/// # Cancel safety
/// Every command is safe to repeat. If its future is dropped or it fails, it may have been written
/// for all, some or none of the source partitions.
///
/// # Examples
///
/// ```
/// # use procession_core::*;
/// # async fn f(parked: std::sync::Arc<dyn Log>) -> Result<(), Error> {
/// let letters = Letters::new(parked);
/// for waiting in letters.list().await? {
///     println!("{waiting}"); // "case-7": 3 parked, from offset 18 of partition 0: no such case
/// }
/// // After fixing the handler: the records run in order, before newer ones of the group.
/// letters.redrive("case-7").await?;
/// # Ok(()) }
/// ```
///
/// # Limits
/// - A missing event that is sent later queues behind its parked key. Send it through a second log of the subscription,
///   as the `order_state_machine` example does.
/// - Redrives wait while 75,000 redriven keys are stuck, or their next records take 32 MiB. The health reports that.
/// - A partition cannot start while its dead-letter log is unavailable or full. A start reads all unfinished dead
///   letters after an interrupted redrive, or if keys are parked under an `ordering_key`.
/// - A command does not interrupt a running handler. On Kafka, or outside the primary of a shared log, a running
///   redrive continues for a moment after a `discard`, `skip` or `supersede`. To rule that out, pause the consumer for
///   the command.
/// - If retention has removed the source of a parked record but not an earlier record of its key, a replay of that
///   earlier one is refused. Redrive or discard the key first.
/// - Abandon a replay only with procession's seek. After a reset with another tool, the dead letters that the replay
///   retired do not come back. Nor do those whose records compaction replaces during the replay.
/// - If retention overtakes a replay of dead letters, `OutOfRange::Latest` stops the consumer. A seek, or
///   `OutOfRange::Earliest`, restores them.
/// - After a resize, a plain or bypassed dead letter whose key has moved is redriven only by a consumer that owns both
///   partitions. Otherwise the redrive fails with a warning. Redrive it while only one consumer runs, or send it again
///   and discard it.
/// - A record that is parked behind a moved key during a command can be missed. The key is then listed again, and needs
///   another command.
#[derive(Clone)]
pub struct Letters {
    pub(super) log: Arc<dyn Log>,
    renames: Renames,
    /// Set if it comes from a consumer.
    subscription: Option<Subscription>,
    /// Set by [`Self::of_subscription`], and if it comes from a consumer.
    only: Option<Arc<str>>,
    /// Set by [`Self::of_tenant`].
    tenant: Option<GroupKey>,
    /// Set by [`Self::with_error`].
    pub(super) error_text: Option<Arc<str>>,
    /// Set by [`Self::as_of`].
    as_of: Option<Arc<[Offset]>>,
}

#[derive(Clone)]
struct Subscription {
    name: Arc<str>,
    /// The identities of the consumer's source logs, with their former ones.
    source_ids: Vec<LogUuid>,
    /// Their names, which a log that they have replaced had too.
    source_names: Vec<String>,
    tenants: Option<TenantRule>,
}

/// The state of the source partitions that are stored in one partition of the log.
struct Indexes {
    by_origin: BTreeMap<Key, PartitionIndex>,
    functions: TenantFunctions,
    passes: Passes,
    failures: Failures,
}

/// A group with unfinished letters, as returned by [`Letters::list`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupLetters {
    /// The subscription, log and partition that the records came from.
    pub origin: Arc<Key>,
    /// The name of that log, such as its path or topic. `None` for a log in memory, and until a consumer of version 0.1.4
    /// or later has claimed it.
    pub source_name: Option<Arc<str>>,
    /// The group's key; `None` for records without a key.
    pub group: Option<GroupKey>,
    /// How its newer records are treated.
    pub kind: LetterKind,
    /// The number of its unfinished letters.
    pub letters: u64,
    /// The position of its first letter in the dead-letter log.
    pub first: (Partition, Offset),
    /// Its first letter: the record that failed.
    pub head: Letter,
    /// Whether a redrive was requested and has not completed yet.
    pub ordered: bool,
    /// Its [tenant](crate::ConsumerBuilder::tenant), as [`Letters::of_tenant`] selects it. `None` if it has none, or if
    /// the log does not record it.
    pub tenant: Option<GroupKey>,
    /// The offset of its last letter in the dead-letter log.
    pub(super) last: Offset,
    pub(super) replaced: Option<Replaced>,
    pub(super) passed: Option<Passed>,
}

impl GroupLetters {
    /// Whether the log that its records came from was replaced by a mirror, or by a new log of the same name. They can
    /// then be shown and discarded, but not redriven.
    #[must_use]
    pub const fn is_source_replaced(&self) -> bool {
        self.replaced.is_some()
    }

    /// Whether its records came from `source`, or from a log of the same name that was replaced.
    #[must_use]
    pub fn is_from(&self, source: &dyn Log) -> bool {
        has_id(source, self.origin.log)
            || self.is_source_replaced() && self.source_name.as_deref() == Some(&source.info().name)
    }
}

/// Formats one line, such as `"case-7": 3 parked, from offset 18 of partition 0: no such case`.
impl fmt::Display for GroupLetters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.group {
            Some(group) => write!(f, "\"{group}\"")?,
            None => f.write_str("(no key)")?,
        }
        let (offset, partition) = (self.head.stored.offset, self.origin.partition);
        write!(
            f,
            ": {} {}, from offset {offset} of partition {partition}",
            self.letters, self.kind
        )?;
        match &self.head.error {
            Some(error) => write!(f, ": {error}"),
            None => Ok(()),
        }
    }
}

impl From<&GroupLetters> for Whose {
    fn from(waiting: &GroupLetters) -> Self {
        let (origin, last) = (Arc::clone(&waiting.origin), (waiting.first.0, waiting.last));
        let (letters, is_source_replaced) = (waiting.letters, waiting.is_source_replaced());
        let entry =
            Some(Listed { origin, last, letters, is_source_replaced, passed: waiting.passed });
        Self { group: waiting.group.clone(), entry }
    }
}

/// A letter with its position in the dead-letter log, as [`Letters::skip`] and
/// [`Letters::supersede`] take it.
pub type Placed = ((Partition, Offset), Letter);

impl Letters {
    /// Creates a handle for this dead-letter or park log. Performs no I/O.
    pub fn new(log: impl Log + 'static) -> Self {
        let renames = Renames::default();
        let log = renames.apply_to(Arc::new(log));
        Self {
            log,
            renames,
            subscription: None,
            only: None,
            tenant: None,
            error_text: None,
            as_of: None,
        }
    }

    /// Creates a handle that has the source logs and the tenant function of a consumer.
    pub(crate) fn of_consumer(
        log: Arc<dyn Log>,
        name: &Arc<str>,
        sources: &[Arc<dyn Log>],
        tenants: Option<&TenantRule>,
    ) -> Self {
        let ids = sources.iter().flat_map(|log| [Some(log.info().uuid), log.former_uuid()]);
        let subscription = Subscription {
            name: Arc::clone(name),
            source_ids: ids.flatten().collect(),
            source_names: sources.iter().map(|log| log.info().name.clone()).collect(),
            tenants: tenants.cloned(),
        };
        Self { subscription: Some(subscription), only: Some(Arc::clone(name)), ..Self::new(log) }
    }

    /// Whether the letters from `origin` belong to another subscription, or to another consumer of the same subscription
    /// name, on other logs.
    fn is_foreign(&self, origin: &Key, sources: &Sources) -> bool {
        if self.only.as_ref().is_some_and(|name| *name != origin.subscription) {
            return true;
        }
        let Some(own) = &self.subscription else { return false };
        let has_own_name = || {
            sources
                .name(origin)
                .is_some_and(|name| own.source_names.iter().any(|own| *own == *name))
        };
        own.name == origin.subscription && !own.source_ids.contains(&origin.log) && !has_own_name()
    }

    /// A view in which lists, keys and commands for all groups cover only this subscription, for a log that several
    /// share. A handle from [`Handle::letters`](crate::Handle::letters) is such a view already. Performs no I/O.
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn f(letters: Letters) -> Result<(), Error> {
    /// letters.of_subscription("billing").discard("case-7").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn of_subscription(&self, name: &str) -> Self {
        Self { only: Some(name.into()), ..self.clone() }
    }

    crate::internal! {
        /// Fails if these origins have several subscriptions. Call it before a series of commands for entries of
        /// [`list`](Self::list).
        pub fn check_one_subscription<'a>(
            &self,
            origins: impl IntoIterator<Item = &'a Key>,
        ) -> Result<(), Error> {
            let names: BTreeSet<_> = origins.into_iter().map(|origin| &*origin.subscription).collect();
            if names.len() < 2 {
                return Ok(());
            }
            let names: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
            let operation = format!("change dead letters in log \"{}\"", self.log.info().name);
            let hint = format!(
                "the selected records belong to the subscriptions {}; nothing was changed; choose one with",
                names.join(" and ")
            );
            Err(Error::new(ErrorKind::Config, operation)
                .with_hint(hint)
                .with_remedy(Remedy::OneSubscription))
        }
    }

    /// A view in which lists, keys and commands for all groups cover only this
    /// [tenant](crate::ConsumerBuilder::tenant). Performs no I/O.
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn f(letters: Letters) -> Result<(), Error> {
    /// let redriven = letters.of_tenant("acme").redrive_all().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A handle from [`Handle::letters`](crate::Handle::letters) asks that consumer's tenant function. Any other
    /// uses the tenant that is stored with each letter.
    ///
    /// # Errors
    /// The view's methods write nothing and fail with:
    /// - [`NotFound`](ErrorKind::NotFound) for a command, if the tenant has no letters. Lists are empty.
    /// - [`Mismatch`](ErrorKind::Mismatch) if the tenant of any group with letters is unknown, because an older
    ///   release wrote them or owns their partition, or the tenant function has another name now.
    /// - [`Config`](ErrorKind::Config) if the handle comes from a consumer without tenants.
    #[must_use]
    pub fn of_tenant(&self, tenant: impl Into<GroupKey>) -> Self {
        Self { tenant: Some(tenant.into()), ..self.clone() }
    }

    /// A view in which lists, keys and commands for all groups cover only the groups whose error contains `text`. It
    /// can be combined with [`of_tenant`](Self::of_tenant). Performs no I/O.
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn f(letters: Letters) -> Result<(), Error> {
    /// let rejected = letters.with_error("answered 422");
    /// println!("redriving {} keys", rejected.list().await?.len());
    /// rejected.redrive_all().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A group's error is that of its [first letter](GroupLetters::head), after any redrives that have failed.
    /// The comparison is case-sensitive, and includes the letter's `detail`.
    ///
    /// A key is selected with all its letters, in every partition. A command reads
    /// the log as one list does, however many groups it selects.
    ///
    /// # Errors
    /// The view's methods write nothing and fail with:
    /// - [`NotFound`](ErrorKind::NotFound) for a command, if no group has such an error. Lists are empty.
    /// - [`Config`](ErrorKind::Config) if `text` is empty or only white space.
    #[must_use]
    pub fn with_error(&self, text: &str) -> Self {
        Self { error_text: Some(text.into()), ..self.clone() }
    }

    /// A view of the log as it was when [`position`](Self::position) returned `ends`. Use it to discard what an operator
    /// has seen, and no letter that was written since. Performs no I/O.
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn f(letters: Letters) -> Result<(), Error> {
    /// let seen = letters.as_of(&letters.position().await?);
    /// println!("{} records", seen.show("case-7").await?.len());
    /// seen.discard("case-7").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn as_of(&self, ends: &[Offset]) -> Self {
        Self { as_of: Some(ends.into()), ..self.clone() }
    }

    /// The end of each partition of the log, for [`as_of`](Self::as_of).
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub async fn position(&self) -> Result<Vec<Offset>, Error> {
        // Not `readable_partitions`: another process may have added some.
        let mut ends = self.log.ends(Position::End).await?;
        if let Some(earlier) = &self.as_of {
            for (partition, end) in ends.iter_mut().enumerate() {
                *end = earlier.get(partition).copied().unwrap_or_default().min(*end);
            }
        }
        Ok(ends)
    }

    /// Whether it covers only some groups.
    const fn is_view(&self) -> bool {
        self.tenant.is_some() || self.error_text.is_some()
    }

    /// Lists the groups with unfinished letters, sorted by origin and then by position.
    ///
    /// Memory use grows with the number of groups, plus a few bytes for each letter.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub async fn list(&self) -> Result<Vec<GroupLetters>, Error> {
        self.list_boxed().await
    }

    #[inline(never)]
    fn list_boxed(&self) -> BoxFuture<'_, Result<Vec<GroupLetters>, Error>> {
        Box::pin(async move {
            if self.error_text.as_ref().is_some_and(|text| text.trim().is_empty()) {
                let hint = "the error text is empty, so it would select every key; give a part of a listed error";
                return Err(self.error(ErrorKind::Config).with_hint(hint));
            }
            let (mut groups, mut functions) = (Vec::new(), TenantFunctions::default());
            let mut sources = Sources::default();
            for (partition, end) in self.ends().await? {
                let mut heads = Heads::default();
                let indexes = self.indexes(partition, end, &mut sources, Some(&mut heads)).await?;
                if heads.is_outdated(&indexes.by_origin) {
                    heads = Heads::default();
                    self.letters(partition, end, &indexes, |stored, letter, _| {
                        heads.add(stored, letter);
                    })
                    .await?;
                }
                for Head { at, letter, tenant, .. } in heads.into_values() {
                    let (index, group) =
                        (&indexes.by_origin[&letter.origin], letter.stored.key().cloned());
                    let Some(state) = index.group(&group) else { continue };
                    let entry = GroupLetters {
                        origin: Arc::clone(&letter.origin),
                        passed: indexes.passes.of(index, &group),
                        group,
                        kind: state.kind(),
                        letters: state.letters,
                        first: (partition, at),
                        ordered: index.is_requested(at, &letter),
                        tenant: None,
                        last: state.last,
                        replaced: None,
                        source_name: None,
                        head: indexes.failures.apply(at, with_updates(index, at, letter)),
                    };
                    groups.push((entry, tenant));
                }
                functions.extend(indexes.functions);
            }
            groups.sort_by(|(a, _), (b, _)| (&a.origin, a.first).cmp(&(&b.origin, b.first)));
            groups.retain(|(entry, _)| !self.is_foreign(&entry.origin, &sources));
            let replaced = sources.replaced();
            for (entry, _) in &mut groups {
                entry.replaced = replaced.get(&entry.origin);
                entry.source_name = sources.name(&entry.origin);
            }
            functions.settle();
            Ok(self.select_error(self.select_tenant(groups, &functions)?))
        })
    }

    /// Sets the tenant of each group, and keeps the groups of this view.
    fn select_tenant(
        &self,
        groups: Vec<(GroupLetters, Option<StoredTenant>)>,
        functions: &TenantFunctions,
    ) -> Result<Vec<GroupLetters>, Error> {
        if self.tenant.is_some()
            && self.subscription.as_ref().is_some_and(|it| it.tenants.is_none())
        {
            return Err(self
                .error(ErrorKind::Config)
                .with_hint("this consumer has no tenants; set")
                .with_remedy(Remedy::Tenants));
        }
        let mut selected = Vec::new();
        for (mut entry, stored) in groups {
            let tenancy = match &self.subscription {
                Some(Subscription { name, tenants: Some(rule), .. })
                    if *name == entry.origin.subscription =>
                {
                    rule.tenant_of(entry.group.as_ref()).map_or(Tenancy::Unknown, Tenancy::Of)
                }
                Some(_) => Tenancy::None,
                None => functions.tenancy(&entry.origin, stored),
            };
            match tenancy {
                Tenancy::Of(tenant) => entry.tenant = Some(tenant),
                Tenancy::Unknown if self.tenant.is_some() => return Err(self.unknown_tenant(entry)),
                Tenancy::Unknown | Tenancy::None => {}
            }
            if self.tenant.is_none() || self.tenant == entry.tenant {
                selected.push(entry);
            }
        }
        Ok(selected)
    }

    fn unknown_tenant(&self, GroupLetters { origin, group, .. }: GroupLetters) -> Error {
        let error = self.error(ErrorKind::Mismatch).with_hint(format!(
            "the tenant of a key of subscription \"{}\" is unknown, because an older release or another tenant \
             function is involved; nothing was changed; select by key, or use the running consumer: its admin \
             page, `procession admin`, or in Rust `Handle::letters`",
            origin.subscription
        ));
        group.into_iter().fold(error, Error::in_group)
    }

    /// Returns a group's unfinished letters in order, with [superseded](Self::supersede) payloads
    /// and headers applied. The result is empty if it has none.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub async fn show(&self, whose: impl Into<Whose>) -> Result<Vec<Placed>, Error> {
        self.find(Some(whose.into())).await
    }

    /// Returns the letters of all groups in log order, like [`show`](Self::show). Loads them all
    /// into memory.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub async fn show_all(&self) -> Result<Vec<Placed>, Error> {
        self.find(None).await
    }

    /// Returns the unfinished letter at a position of this log, like [`show`](Self::show). For the CLI.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn letter_at(&self, place: (Partition, Offset)) -> Result<Option<Letter>, Error> {
        let (partition, at) = place;
        let Some(end) = self.ends().await?.get(&partition).copied() else { return Ok(None) };
        let indexes = self.indexes(partition, end, &mut Sources::default(), None).await?;
        let mut found = None;
        self.letters(partition, end, &indexes, |stored, letter, index| {
            if stored.offset == at {
                found = Some(indexes.failures.apply(at, with_updates(index, at, letter)));
            }
        })
        .await?;
        Ok(found)
    }

    #[inline(never)]
    fn find(&self, whose: Option<Whose>) -> BoxFuture<'_, Result<Vec<Placed>, Error>> {
        Box::pin(async move {
            let is_selected = |letter: &Letter| {
                whose.as_ref().is_none_or(|whose| {
                    letter.stored.key() == whose.group.as_ref() && whose.is_of(&letter.origin)
                })
            };
            let mut found = Vec::new();
            let mut sources = Sources::default();
            for (partition, end) in self.ends().await? {
                let indexes = self.indexes(partition, end, &mut sources, None).await?;
                self.letters(partition, end, &indexes, |stored, letter, index| {
                    if is_selected(&letter) {
                        let at = stored.offset;
                        let letter = indexes.failures.apply(at, with_updates(index, at, letter));
                        found.push(((partition, at), letter));
                    }
                })
                .await?;
            }
            found.retain(|(_, letter)| !self.is_foreign(&letter.origin, &sources));
            if self.is_view() {
                let groups: BTreeSet<_> =
                    self.list().await?.into_iter().map(|it| (it.origin, it.group)).collect();
                found.retain(|(_, it)| {
                    groups.contains(&(Arc::clone(&it.origin), it.stored.key().cloned()))
                });
            }
            Ok(found)
        })
    }

    /// Requests a redrive of a group, and returns the number of its letters.
    ///
    /// The letters run in order, before any newer record of the group. If one fails permanently
    /// again, it and its successors stay in the log, and its attempts add up.
    ///
    /// Given an entry of [`list`](Self::list), this does not read the log, so redriving many groups
    /// one by one is cheap. It returns the entry's count, and letters that have finished since are
    /// ignored.
    ///
    /// This handle has only the dead-letter log. If a log may have been restored or recreated since the consumer last
    /// ran, or another client has used its group, call [`check_redrive`](Self::check_redrive) first.
    ///
    /// # Errors
    /// Fails with [`NotFound`](ErrorKind::NotFound) if a key has no letters, with
    /// [`Mismatch`](ErrorKind::Mismatch) if all come from a [replaced](GroupLetters::is_source_replaced) log, or with
    /// the log's error if it cannot be read or written.
    pub async fn redrive(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        self.command(whose.into(), Box::new(ControlRecord::Redrive)).await
    }

    /// Requests a [redrive](Self::redrive) of only the newest letter of a held key, and returns the number of older
    /// ones, which are [skipped](Self::skip). Use it with [`keep_newest`](crate::ConsumerBuilder::keep_newest), when
    /// the record that failed is outdated.
    ///
    /// Records that are parked after the call run after that letter. A key selects the newest letter in each
    /// source log. An entry of [`list`](Self::list) selects it in its own, which covers all
    /// partitions after a resize.
    ///
    /// # Errors
    /// As [`redrive`](Self::redrive). Fails with [`Unsupported`](ErrorKind::Unsupported), and writes nothing, for
    /// records without a key, and for a key that is not held: its newer records may have run.
    pub async fn redrive_newest(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        self.redrive_newest_boxed(whose.into()).await
    }

    #[inline(never)]
    fn redrive_newest_boxed(&self, whose: Whose) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let Whose { group, entry } = whose;
            let refused = |hint| self.error(ErrorKind::Unsupported).with_hint(hint);
            let Some(key) = group.clone().filter(|key| *key != UNKEYED_GROUP) else {
                return Err(refused("records without a key do not replace each other"));
            };
            let same_source =
                |a: &Key, b: &Key| (&a.subscription, a.log) == (&b.subscription, b.log);
            let mut entries = self.list().await?;
            entries.retain(|it| {
                it.group == group
                    && entry.as_ref().is_none_or(|of| same_source(&of.origin, &it.origin))
            });
            if entries.is_empty() {
                return Err(self.not_found(group));
            }
            self.check_one_subscription(entries.iter().map(|entry| &*entry.origin))?;
            self.keep_redrivable(&mut entries, GroupLetters::is_source_replaced)?;
            self.check_order(&entries)?;
            if entries.iter().any(|it| !it.kind.holds()) {
                let hint = "the key is not held, so newer records may have run; redrive or discard its letters";
                return Err(refused(hint).in_group(key));
            }
            let mut letters = self.show(key).await?;
            letters.retain(|((_, at), letter)| {
                !letter.skipped
                    && entries.iter().any(|it| it.origin == letter.origin && *at <= it.last)
            });
            letters.sort_by_key(|(_, Letter { origin, stored, .. })| {
                (Arc::clone(&origin.subscription), origin.log, stored.routing, stored.offset)
            });
            // Not a discard below the newest letter: older releases ignore that bound, and would drop it too.
            let outdated =
                letters.windows(2).filter(|pair| same_source(&pair[0].1.origin, &pair[1].1.origin));
            let skips: Vec<_> = outdated
                .map(|pair| {
                    let ((partition, at), letter) = &pair[0];
                    (*partition, ControlRecord::Skip { letter: *at }.write(&letter.origin))
                })
                .collect();
            let skipped = skips.len() as u64;
            append_all(&*self.log, skips).await?;
            self.command_each(entries, ControlRecord::Redrive).await.map(|_| skipped)
        })
    }

    /// Requests a [redrive](Self::redrive) of every group, and returns the number of letters, which
    /// may be 0.
    ///
    /// # Errors
    /// Fails if the log cannot be read or written. Letters of a [replaced](GroupLetters::is_source_replaced) log are
    /// left out; if there are no others, it fails with [`Mismatch`](ErrorKind::Mismatch).
    pub async fn redrive_all(&self) -> Result<u64, Error> {
        self.command_all(ControlRecord::Redrive).await
    }

    /// Discards a group's letters without running them, and returns their number. Its newer records
    /// run again. The payloads stay in the log until its retention removes them.
    ///
    /// Given an entry of [`list`](Self::list), this discards only the letters that were listed.
    ///
    /// # Errors
    /// See [`redrive`](Self::redrive).
    pub async fn discard(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        let whose = whose.into();
        let listed = whose.entry.as_ref().map(|entry| entry.last.1.after());
        let discard =
            move |target, below: Option<Offset>| ControlRecord::Discard(target, below.or(listed));
        self.command(whose, Box::new(discard)).await
    }

    /// [Discards](Self::discard) the letters of every group, and returns their number, which may be
    /// 0.
    ///
    /// # Errors
    /// Fails if the log cannot be read or written.
    pub async fn discard_all(&self) -> Result<u64, Error> {
        self.command_all(ControlRecord::Discard).await
    }

    /// Lets a group's newer records run while its letters stay in the log, and returns the number
    /// of those letters. This ends a [cascade](crate::Policy::Cascade) without a redrive.
    ///
    /// # Errors
    /// See [`redrive`](Self::redrive).
    pub async fn bypass(&self, whose: impl Into<Whose>) -> Result<u64, Error> {
        self.command(whose.into(), Box::new(ControlRecord::Release)).await
    }

    /// Marks one letter to be dropped when its group is redriven. `place` is its position in the
    /// dead-letter log, from [`show`](Self::show).
    ///
    /// # Errors
    /// Fails with [`NotFound`](ErrorKind::NotFound) if no unfinished letter is at that position, or
    /// with the log's error if it cannot be read or written.
    pub async fn skip(&self, place: (Partition, Offset)) -> Result<(), Error> {
        self.annotate(place, ControlRecord::Skip { letter: place.1 }).await
    }

    /// Replaces the payload that a letter is redriven with; `None` makes it a tombstone. The
    /// original payload stays in the log.
    ///
    /// # Errors
    /// See [`skip`](Self::skip).
    pub async fn supersede(
        &self,
        place: (Partition, Offset),
        payload: Option<Bytes>,
    ) -> Result<(), Error> {
        let new = Replacement { payload, headers: None };
        self.annotate(place, ControlRecord::Supersede { letter: place.1, new }).await
    }

    /// Like [`supersede`](Self::supersede), but also replaces all of the record's headers. A later `supersede` keeps
    /// these. [`Stored::original`] has the present headers of a letter from [`show`](Self::show).
    ///
    /// # Errors
    /// See [`skip`](Self::skip).
    pub async fn supersede_with_headers(
        &self,
        place: (Partition, Offset),
        payload: Option<Bytes>,
        headers: Headers,
    ) -> Result<(), Error> {
        let new = Replacement { payload, headers: Some(headers) };
        self.annotate(place, ControlRecord::Supersede { letter: place.1, new }).await
    }

    #[inline(never)]
    fn command(
        &self,
        whose: Whose,
        control: Box<dyn Fn(Target, Option<Offset>) -> ControlRecord + Send + Sync>,
    ) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let Whose { group, entry } = whose;
            if let Some(Listed {
                origin,
                last: (partition, _),
                letters,
                is_source_replaced,
                passed,
            }) = entry
            {
                if is_source_replaced && is_redrive(&control) {
                    return Err(self.source_replaced());
                }
                self.refuse_passed(passed.filter(|_| is_redrive(&control)))?;
                let control = control(Target::Group(group), None).write(&origin);
                return append_one(&*self.log, partition, control).await.map(|_| letters);
            }
            if self.is_view() {
                let mut entries = self.list().await?;
                entries.retain(|entry| entry.group == group);
                if entries.is_empty() {
                    return Err(self.not_found(group));
                }
                return self.command_each(entries, control).await;
            }
            let letters = self.command_origins(Target::Group(group.clone()), control).await?;
            if letters == 0 {
                return Err(self.not_found(group));
            }
            Ok(letters)
        })
    }

    /// Writes a command for the listed letters of each group. Every release reads those, unlike one for a tenant.
    async fn command_each(
        &self,
        mut entries: Vec<GroupLetters>,
        control: impl Fn(Target, Option<Offset>) -> ControlRecord,
    ) -> Result<u64, Error> {
        self.check_one_subscription(entries.iter().map(|entry| &*entry.origin))?;
        if is_redrive(&control) {
            self.keep_redrivable(&mut entries, GroupLetters::is_source_replaced)?;
            self.check_order(&entries)?;
        }
        let records = entries.iter().map(|entry| {
            let control = control(Target::Group(entry.group.clone()), Some(entry.last.after()));
            (entry.first.0, control.write(&entry.origin))
        });
        let records = records.collect();
        append_all(&*self.log, records).await?;
        Ok(entries.iter().map(|entry| entry.letters).sum())
    }

    #[inline(never)]
    fn command_all(
        &self,
        control: fn(Target, Option<Offset>) -> ControlRecord,
    ) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            if self.is_view() {
                let entries = self.list().await?;
                if entries.is_empty() {
                    return Err(self.empty_view());
                }
                return self.command_each(entries, control).await;
            }
            self.command_origins(Target::All, control).await
        })
    }

    /// Writes a command for each source partition in which `target` has letters, and returns their number.
    async fn command_origins(
        &self,
        target: Target,
        control: impl Fn(Target, Option<Offset>) -> ControlRecord,
    ) -> Result<u64, Error> {
        let (mut origins, mut sources) = (Vec::new(), Sources::default());
        for (partition, end) in self.ends().await? {
            let Indexes { by_origin, passes, .. } =
                self.indexes(partition, end, &mut sources, None).await?;
            for (key, index) in by_origin {
                let passed = match &target {
                    Target::All => index.groups().filter_map(|(it, _)| passes.of(&index, it)).min(),
                    Target::Group(group) => passes.of(&index, group),
                };
                let letters = match &target {
                    Target::All => index.groups().map(|(_, state)| state.letters).sum(),
                    Target::Group(group) => index.group(group).map_or(0, |state| state.letters),
                };
                if letters > 0 {
                    origins.push((key, partition, end, passed, letters));
                }
            }
        }
        origins.retain(|(key, ..)| !self.is_foreign(key, &sources));
        self.check_one_subscription(origins.iter().map(|(key, ..)| key))?;
        if is_redrive(&control) {
            let replaced = sources.replaced();
            self.keep_redrivable(&mut origins, |(key, ..)| replaced.get(key).is_some())?;
            self.refuse_passed(origins.iter().filter_map(|(.., passed, _)| *passed))?;
        }
        for (key, partition, end, ..) in &origins {
            let record = control(target.clone(), Some(*end)).write(key);
            append_one(&*self.log, *partition, record).await?;
        }
        Ok(origins.iter().map(|(.., letters)| letters).sum())
    }

    /// Removes what belongs to a replaced source. Fails if that is all.
    fn keep_redrivable<T>(
        &self,
        selected: &mut Vec<T>,
        is_replaced: impl Fn(&T) -> bool,
    ) -> Result<(), Error> {
        if !selected.is_empty() && selected.iter().all(&is_replaced) {
            return Err(self.source_replaced());
        }
        selected.retain(|it| !is_replaced(it));
        Ok(())
    }

    #[inline(never)]
    fn annotate(
        &self,
        place: (Partition, Offset),
        control: ControlRecord,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let (partition, at) = place;
            let end = end_of(&*self.log, partition, Position::End).await?;
            let indexes = self.indexes(partition, end, &mut Sources::default(), None).await?;
            let mut origin = None;
            self.letters(partition, end, &indexes, |stored, letter, _| {
                if stored.offset == at {
                    origin = Some(letter.origin);
                }
            })
            .await?;
            let Some(origin) = origin else {
                let hint = format!(
                    "offset {at} of partition {partition} is not an unfinished dead letter; \
                     use its position in this log, not in the source log"
                );
                return Err(self.error(ErrorKind::NotFound).with_hint(hint));
            };
            append_one(&*self.log, partition, control.write(&origin)).await.map(drop)
        })
    }

    /// The end of each partition. A call sees and affects nothing beyond them.
    async fn ends(&self) -> Result<SortedMap<Partition, Offset>, Error> {
        Ok((0..).map(Partition::new).zip(self.position().await?).collect())
    }

    /// Builds the index of every source partition that is stored in `partition`, below `to`.
    async fn indexes(
        &self,
        partition: Partition,
        to: Offset,
        sources: &mut Sources,
        mut heads: Option<&mut Heads>,
    ) -> Result<Indexes, Error> {
        for _ in 1..READS_MAX {
            match self.read_indexes(partition, to, sources, heads.as_deref_mut()).await {
                Err(error) if error.kind() == ErrorKind::Trimmed => {}
                result => return result,
            }
        }
        self.read_indexes(partition, to, sources, heads).await
    }

    async fn read_indexes(
        &self,
        partition: Partition,
        to: Offset,
        sources: &mut Sources,
        mut heads: Option<&mut Heads>,
    ) -> Result<Indexes, Error> {
        if let Some(heads) = heads.as_deref_mut() {
            *heads = Heads::default();
        }
        let from = end_of(&*self.log, partition, Position::Earliest).await?.min(to);
        let mut failures = Failures::default();
        let (mut builders, mut functions, mut passes) =
            self.control_records(partition, from..to, sources, &mut failures).await?;
        if builders.keys().any(|key| self.renames.is_former(key.log)) {
            // The records before the first claim under a new identity were read under the former one.
            (builders, functions, passes) =
                self.control_records(partition, from..to, sources, &mut failures).await?;
        }
        for_each(&*self.log, partition, from, to, |stored| {
            if let Some(letter) = Letter::read(&stored) {
                let key = (*letter.origin).clone();
                sources.note_letter(&key, stored.log_time);
                let builder = builders.entry(key).or_insert_with_key(new_builder);
                builder.see(stored.offset, &letter);
                if let Some(heads) = &mut heads
                    && builder.index().waits(stored.offset, &letter)
                {
                    heads.add(&stored, letter);
                }
            }
        })
        .await?;
        let mut indexes: BTreeMap<_, _> =
            builders.into_iter().map(|(key, builder)| (key, builder.finish())).collect();
        let discarding = indexes.values().filter(|it| it.has_discards());
        let first = discarding.map(|it| it.start(to).0).min();
        if let Some(from) = first {
            for_each(&*self.log, partition, from, to, |stored| {
                if let Some(letter) = Letter::read(&stored)
                    && let Some(index) = indexes.get_mut(&letter.origin)
                {
                    index.drop_if_discarded(stored.offset, &letter);
                }
            })
            .await?;
        }
        Ok(Indexes { by_origin: indexes, functions, passes, failures })
    }

    /// The first pass of a load: applies the control records in a span of `partition`.
    async fn control_records(
        &self,
        partition: Partition,
        Range { start: from, end: to }: Range<Offset>,
        sources: &mut Sources,
        failures: &mut Failures,
    ) -> Result<(BTreeMap<Key, IndexBuilder>, TenantFunctions, Passes), Error> {
        let (mut builders, mut functions) = (BTreeMap::new(), TenantFunctions::default());
        let mut passes = Passes::default();
        for_each(&*self.log, partition, from, to, |stored| {
            if let Some((key, control)) = ControlRecord::read(&stored) {
                self.renames.note_control(&stored, key.log);
                passes.note(&key, &stored);
                failures.note(&control);
                let builder = builders.entry(key).or_insert_with_key(new_builder);
                match control {
                    ControlRecord::Claimed { epoch } => {
                        sources.note_claim(&*self.log, &builder.index().key, &stored);
                        functions.note(&builder.index().key, epoch, &stored);
                    }
                    ControlRecord::Snapshot { from, epoch } if is_release(&stored) => {
                        functions.note(&builder.index().key, epoch, &stored);
                        builder.release(from, epoch);
                    }
                    _ => {}
                }
                builder.apply(stored.offset, control);
            }
        })
        .await?;
        Ok((builders, functions, passes))
    }

    /// Visits the unfinished letters in `partition`.
    async fn letters(
        &self,
        partition: Partition,
        to: Offset,
        Indexes { by_origin, .. }: &Indexes,
        mut seen: impl FnMut(&Stored, Letter, &PartitionIndex),
    ) -> Result<(), Error> {
        // Retention may remove what precedes the first of them.
        let from = by_origin.values().fold(to, |from, index| index.start(from).0);
        for_each(&*self.log, partition, from, to, |stored| {
            let Some(letter) = Letter::read(&stored) else { return };
            if let Some(index) =
                by_origin.get(&letter.origin).filter(|it| it.waits(stored.offset, &letter))
            {
                seen(&stored, letter, index);
            }
        })
        .await
    }

    pub(super) fn refused_redrive(&self, hint: impl Into<String>) -> Error {
        let operation = format!("redrive dead letters in log \"{}\"", self.log.info().name);
        Error::new(ErrorKind::Mismatch, operation).with_hint(hint.into())
    }

    pub(super) fn source_replaced(&self) -> Error {
        self.refused_redrive(
            "their source log was replaced by a mirror or by a new log of the same name, so no consumer would run \
             them; seek back to their records in the new log or send them again, and then discard them; if a \
             consumer still reads the old log, restart it",
        )
    }

    fn empty_view(&self) -> Error {
        let whose = match &self.tenant {
            Some(tenant) => format!("tenant \"{}\"", wording::tenant(tenant)),
            None => "the log".to_owned(),
        };
        self.error(ErrorKind::NotFound).with_hint(match &self.error_text {
            Some(text) => {
                format!("{whose} has no key whose error contains {text:?}; list the errors")
            }
            None => format!("{whose} has no unfinished dead letters; check its name"),
        })
    }

    fn not_found(&self, group: Option<GroupKey>) -> Error {
        let with = self.error_text.as_ref().map(|text| format!(" with the error {text:?}"));
        let hint = format!(
            "the key has no unfinished dead letters{}; list the log to see which keys do",
            with.unwrap_or_default()
        );
        group.into_iter().fold(self.error(ErrorKind::NotFound).with_hint(hint), Error::in_group)
    }

    pub(super) fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("find dead letters in log \"{}\"", self.log.info().name))
    }
}

fn is_redrive(control: impl Fn(Target, Option<Offset>) -> ControlRecord) -> bool {
    matches!(control(Target::All, None), ControlRecord::Redrive(..))
}

fn new_builder(key: &Key) -> IndexBuilder {
    IndexBuilder::new(Arc::new(key.clone()))
}

/// Applies later attempts, skips and replacements to a letter.
fn with_updates(index: &PartitionIndex, at: Offset, mut letter: Letter) -> Letter {
    letter.attempts = index.attempts(at).unwrap_or(letter.attempts);
    letter.skipped = index.skips(at);
    if let Some(replacement) = index.replacement(at) {
        replacement.clone().apply_to_letter(&mut letter);
    }
    letter
}

impl fmt::Debug for Letters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Letters").field("log", &self.log.info()).finish()
    }
}
