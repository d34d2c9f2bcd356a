//! Remembers what a member's listener has read, so that a summary need not read it again. No I/O.

use std::collections::VecDeque;
use std::ops::Range;

use super::control::ControlRecord;
use crate::log::Chunk;
use crate::sorted_map::SortedMap;
use crate::types::{Offset, Partition, Record, Stored};

/// The limits for all partitions together. Beyond them the oldest records are forgotten, and read again if needed.
const CONTROL_BYTES_MAX: usize = 1 << 20;
const LETTER_BYTES_MAX: usize = 2 << 20;

#[derive(Clone, Default)]
pub(super) struct Heard(SortedMap<Partition, Tail>);

/// Which records a pass over the log looks at.
#[derive(Clone, Copy)]
pub(super) enum Pass {
    Controls,
    Letters,
}

#[derive(Clone, Default)]
struct Tail {
    controls: Kept,
    /// Without their payloads, which a summary does not need.
    letters: Kept,
    last_letter: Option<Offset>,
}

/// All records of one kind in a range of offsets.
#[derive(Clone, Default)]
pub(super) struct Kept {
    pub(super) offsets: Range<Offset>,
    pub(super) records: VecDeque<Stored>,
    bytes: usize,
}

impl Heard {
    /// Takes a chunk that was read at `from`.
    pub(super) fn add(&mut self, from: Offset, chunk: &Chunk) {
        let partitions = self.0.len().max(1);
        let tail = self.0.get_or_insert_default(chunk.partition);
        if tail.controls.offsets.end != from {
            let empty = Kept { offsets: from..from, ..Kept::default() };
            *tail = Tail { controls: empty.clone(), letters: empty, last_letter: None };
        }
        for stored in &chunk.records {
            if ControlRecord::read(stored).is_some() {
                tail.controls.push(stored, &stored.record);
            } else {
                tail.last_letter = Some(stored.offset);
                tail.letters.push(stored, &stored.record.clone().with_payload(None));
            }
        }
        tail.controls.end_at(chunk.next, CONTROL_BYTES_MAX / partitions);
        tail.letters.end_at(chunk.next, LETTER_BYTES_MAX / partitions);
    }

    pub(super) fn get(&self, partition: Partition, pass: Pass) -> Option<&Kept> {
        self.0.get(&partition).map(|tail| match pass {
            Pass::Controls => &tail.controls,
            Pass::Letters => &tail.letters,
        })
    }

    /// The highest offset of each partition that is not a control record.
    pub(super) fn last_letters(&self) -> SortedMap<Partition, Offset> {
        self.0
            .iter()
            .filter_map(|(partition, tail)| Some((*partition, tail.last_letter?)))
            .collect()
    }
}

impl Kept {
    fn push(&mut self, stored: &Stored, record: &Record) {
        self.bytes += bytes(record);
        self.records.push_back(Stored { record: record.detached(), ..*stored });
    }

    fn end_at(&mut self, end: Offset, bytes_max: usize) {
        self.offsets.end = end;
        while self.bytes > bytes_max
            && let Some(oldest) = self.records.pop_front()
        {
            self.bytes -= bytes(&oldest.record);
            self.offsets.start = oldest.offset.after();
        }
    }
}

fn bytes(record: &Record) -> usize {
    size_of::<Stored>() + record.size_bytes()
}
