//! Remembers which recently read records follow a record in another partition.
//!
//! A consumer asks for the barriers of every chunk that it reads from a resized log. With this cache, the answer
//! needs no second read.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;

use procession_core::{Barrier, Partition};

/// The cache is emptied when it holds more links (3 MiB).
const LINKS_MAX: usize = if cfg!(test) { 64 } else { 1 << 16 };
/// One for each reader of a partition.
const SPANS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Links {
    /// The most recently extended span first.
    spans: HashMap<Partition, VecDeque<Span>>,
    links: usize,
    /// How many segments retention had removed when the spans were read.
    removed: u64,
}

/// Offsets that were read without a gap, and all links among them, ascending.
#[derive(Debug)]
struct Span {
    offsets: Range<u64>,
    links: Vec<Barrier>,
}

impl Links {
    /// Makes room for the results of another read. Until the next call, what is added stays. A removal of
    /// segments may change the links of later records.
    pub(crate) fn prepare(&mut self, removed: u64) {
        if self.links > LINKS_MAX || self.removed != removed {
            *self = Self { removed, ..Self::default() };
        }
    }

    /// Records that `links` are all the links at `offsets`.
    pub(crate) fn add(&mut self, partition: Partition, offsets: Range<u64>, links: Vec<Barrier>) {
        let spans = self.spans.entry(partition).or_default();
        self.links += links.len();
        let before = spans.iter().position(|span| span.offsets.end == offsets.start);
        let span = match before.and_then(|at| spans.remove(at)) {
            Some(mut span) => {
                span.offsets.end = offsets.end;
                span.links.extend(links);
                span
            }
            None => Span { offsets, links },
        };
        spans.push_front(span);
        if spans.len() > SPANS_MAX {
            self.links -= spans.pop_back().map_or(0, |span| span.links.len());
        }
    }

    /// The links at `offsets`; `None` if they are not all known.
    pub(crate) fn get(&self, partition: Partition, offsets: Range<u64>) -> Option<Vec<Barrier>> {
        let covers =
            |span: &&Span| span.offsets.start <= offsets.start && offsets.end <= span.offsets.end;
        let links = &self.spans.get(&partition)?.iter().find(covers)?.links;
        let below = |end: u64| links.partition_point(|link| link.records.start.get() < end);
        Some(links[below(offsets.start)..below(offsets.end)].to_vec())
    }
}
