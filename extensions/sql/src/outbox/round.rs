//! Chooses the rows that are published together: a page of the main queue, and a share of each released key's queue.

use std::collections::HashMap;

use procession_core::{Error, GroupKey, Record};

use super::holds::{self, Released};
use super::queue::{self, Entry, MAIN, PAGE_BYTES, PAGE_ROWS};
use super::statement::Table;
use crate::database::Database;

/// How many released keys share a round. If there are more, they take turns.
const RELEASED_MAX: i64 = 64;
/// How many batches of a round send refused records again, to find those that are invalid.
const PROBES_MAX: usize = 32;
/// A key is hot if it has one in this many rows of a full page.
const HOT_SHARE: usize = 32;

/// Each key's records in a round are the first of its unpublished records, in order.
#[derive(Default)]
pub(super) struct Round {
    pub(super) records: Vec<Record>,
    /// The row of each record, with the index of its queue in `released`, or `None` for the main queue.
    rows: Vec<(Option<usize>, Entry)>,
    /// Rows that cannot be decoded, and are the first of their key.
    pub(super) damaged: Vec<Entry>,
    pub(super) released: Vec<Released>,
    /// The next round continues with the released keys above this id.
    pub(super) released_upto: i64,
    pub(super) probes_max: usize,
    pub(super) is_idle: bool,
    pub(super) is_full: bool,
    /// The highest id in the page of the main queue.
    pub(super) last_id: Option<i64>,
}

/// The rows of one queue whose records are in the log.
pub(super) struct Receipts {
    pub(super) queue: Vec<u8>,
    pub(super) ids: Vec<i64>,
    pub(super) enqueued_by_ms: i64,
}

impl Round {
    /// Moves the rows of held and hot keys out of `page`, and adds the queues of the released keys after
    /// `released_upto`. Keys can be hot only if `is_paced`: the log takes one record of a key at a time.
    pub(super) async fn plan<DB: Database>(
        table: &Table<DB>,
        (epoch, released_upto): (i64, i64),
        mut page: Vec<Entry>,
        is_paced: bool,
        suspects: &HashMap<GroupKey, u64>,
    ) -> Result<Self, Error> {
        let mut released = holds::released(table, released_upto, RELEASED_MAX).await?;
        if released.is_empty() && released_upto != i64::MIN {
            released = holds::released(table, i64::MIN, RELEASED_MAX).await?;
        }
        let released_upto = released.get(RELEASED_MAX as usize - 1).map_or(i64::MIN, |it| it.id);
        let is_idle = page.is_empty() && released.is_empty();
        let last_id = page.last().map(|entry| entry.id);
        let is_full = page.len() as i64 >= PAGE_ROWS
            || page.iter().map(Entry::size_bytes).sum::<usize>() as i64 >= PAGE_BYTES;
        if is_full {
            let hot = if is_paced { hot_keys(&page) } else { Vec::new() };
            for rows in hot {
                released.push(holds::add_released(table, epoch, &page[rows[0]]).await?);
                rows.into_iter().for_each(|index| page[index].is_held = true);
            }
            for rows in crowding_suspects(&page, suspects) {
                holds::add_released(table, epoch, &page[rows[0]]).await?;
                rows.into_iter().for_each(|index| page[index].is_held = true);
            }
        }
        let held: Vec<_> = page.extract_if(.., |entry| entry.is_held).map(|it| it.id).collect();
        if !held.is_empty() {
            holds::set_aside(table, epoch, &held).await?;
        }
        // While a backlog is being moved, other keys wait behind it, so the round takes one acknowledgement.
        let is_moving = is_full && held.len() > page.len();
        let shares = if is_moving { PAGE_ROWS } else { released.len() as i64 };
        let probes_max = if is_moving { 1 } else { PROBES_MAX };
        let mut round =
            Self { released_upto, probes_max, is_idle, is_full, last_id, ..Self::default() };
        round.add(None, page);
        for (index, Released { key_hash, discard, .. }) in released.iter().enumerate() {
            if let Some(id) = *discard {
                for queue in [MAIN, key_hash] {
                    queue::delete(table, queue, &[id], i64::MAX, None).await?;
                }
            }
            round.add(Some(index), queue::page(table, key_hash, shares, &[]).await?);
        }
        Ok(Self { released, ..round })
    }

    pub(super) fn entry(&self, index: usize) -> &Entry {
        &self.rows[index].1
    }

    /// The ids that the next page must leave out, if it can be read while this round is published. With released keys
    /// it cannot, because a hold may be removed in between.
    pub(super) fn read_ahead(&self, undeleted: &[Receipts]) -> Option<Vec<i64>> {
        (self.is_full && self.released.is_empty() && self.damaged.is_empty()).then(|| {
            let mut ids: Vec<_> = undeleted.iter().flat_map(|it| &it.ids).copied().collect();
            ids.extend(self.rows.iter().map(|(_, entry)| entry.id));
            ids.sort();
            ids
        })
    }

    /// Groups the rows of the `stored` records by queue.
    pub(super) fn receipts(&self, mut stored: Vec<usize>) -> Vec<Receipts> {
        stored.sort_unstable();
        let of_queue = |indexes: &[usize]| {
            let entries = || indexes.iter().map(|&index| self.entry(index));
            let queue = self.rows[indexes[0]].0.map_or(MAIN, |it| &self.released[it].key_hash);
            Receipts {
                queue: queue.to_vec(),
                ids: entries().map(|entry| entry.id).collect(),
                enqueued_by_ms: entries().fold(i64::MIN, |by, entry| by.max(entry.enqueued_at_ms)),
            }
        };
        stored.chunk_by(|&a, &b| self.rows[a].0 == self.rows[b].0).map(of_queue).collect()
    }

    /// A damaged row ends its page, and holds its key once it is the first.
    fn add(&mut self, queue: Option<usize>, page: Vec<Entry>) {
        for (index, entry) in page.into_iter().enumerate() {
            let Ok(record) = &entry.record else {
                if index == 0 {
                    self.damaged.push(entry);
                }
                return;
            };
            self.records.push(record.clone());
            self.rows.push((queue, entry));
        }
    }
}

/// The indexes of the rows of each hot key.
fn hot_keys(page: &[Entry]) -> Vec<Vec<usize>> {
    rows_by_key(page, (page.len() / HOT_SHARE).max(2), |_| true)
}

/// The same for the keys that have rows behind a suspect, if those take a quarter of the page. Finding the invalid
/// records takes many rounds, in which other keys need the room.
fn crowding_suspects(page: &[Entry], suspects: &HashMap<GroupKey, u64>) -> Vec<Vec<usize>> {
    // Each move lets the next page bring new suspects, so this bounds their number.
    if suspects.is_empty() || suspects.len() as i64 > PAGE_ROWS {
        return Vec::new();
    }
    let keys = rows_by_key(page, 2, |key| suspects.contains_key(key));
    let rows: usize = keys.iter().map(Vec::len).sum();
    if 4 * rows < page.len() { Vec::new() } else { keys }
}

/// The indexes of the rows of each selected key that is not held and has at least `rows_min`.
fn rows_by_key(
    page: &[Entry],
    rows_min: usize,
    is_selected: impl Fn(&GroupKey) -> bool,
) -> Vec<Vec<usize>> {
    let mut keys = HashMap::<&GroupKey, Vec<usize>>::new();
    for (index, entry) in page.iter().enumerate() {
        if !entry.is_held && is_selected(&entry.key) {
            keys.entry(&entry.key).or_default().push(index);
        }
    }
    let mut keys: Vec<_> = keys.into_values().filter(|rows| rows.len() >= rows_min).collect();
    keys.sort_unstable();
    keys
}
