//! Buffers the outputs of one turn until it ends.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use super::{Emitted, Output, event_id};
use crate::sync::{Mutex, lock};
use crate::types::{LogUuid, Offset, Partition, Record, Stored};
use crate::{Error, ErrorKind};

/// What all turns of a consumer may emit.
pub(crate) struct Targets {
    pub(crate) subscription: Arc<str>,
    /// The declared outputs. [`Emitted::log`] is an index into this list. It is empty for a turn without a consumer,
    /// which may emit to any log.
    pub(crate) logs: Vec<LogUuid>,
    /// The limit for the outputs of one turn.
    pub(crate) bytes_max: u64,
}

/// Identifies an output in its source partition, also when its records run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    /// The first and the last record that it belongs to. They differ if it belongs to a whole batch.
    pub(crate) first: Offset,
    pub(crate) last: Offset,
    /// How many outputs those records had before it.
    pub(crate) index: u32,
}

pub(crate) struct Buffered {
    pub(crate) emitted: Emitted,
    pub(crate) source: Source,
    log: LogUuid,
}

/// Shared by a turn, its clones and the consumer.
pub(crate) struct Emitter {
    targets: Arc<Targets>,
    /// `None` once the turn has ended.
    buffer: Mutex<Option<Buffer>>,
}

struct Buffer {
    outputs: Vec<Buffered>,
    bytes: u64,
    /// Outputs that their log refused when the records last ran.
    refused: Vec<(Source, Error)>,
}

impl Emitter {
    pub(crate) fn new(targets: Arc<Targets>, refused: Vec<(Source, Error)>) -> Self {
        let buffer = Buffer { outputs: Vec::new(), bytes: 0, refused };
        Self { targets, buffer: Mutex::new(Some(buffer)) }
    }

    /// For a turn in a unit test.
    pub(crate) fn without_consumer() -> Self {
        let targets = Targets { subscription: "".into(), logs: Vec::new(), bytes_max: u64::MAX };
        Self::new(Arc::new(targets), Vec::new())
    }

    /// Buffers an output of `sources`: at least one record, from this log and partition.
    pub(crate) fn emit(
        &self,
        origin: (LogUuid, Partition),
        sources: &[Stored],
        output: &Output,
        mut record: Record,
    ) -> Result<(), Error> {
        let (info, head) = (output.log.info(), &sources[0]);
        let error = |kind| Error::new(kind, format!("emit to log \"{}\"", info.name));
        let log = self.targets.logs.iter().position(|uuid| *uuid == info.uuid);
        let log = log.or_else(|| self.targets.logs.is_empty().then_some(0));
        let log = log.ok_or_else(|| not_declared(output))?;
        record = with_trace_context(record, sources);
        if record.timestamp().is_none() {
            record = record.with_timestamp(SystemTime::now());
        }
        // Without a key of its own, an output still follows the earlier ones of its source key.
        let key = record.key().or_else(|| head.key()).map_or(&[][..], AsRef::as_ref);
        let partition = Partition::new(info.router.route(key, info.partitions));

        let mut buffer = lock(&self.buffer);
        let Some(Buffer { outputs, bytes, refused }) = &mut *buffer else {
            let hint =
                "the turn has ended; emit before the handler returns or the delivery is finished";
            return Err(error(ErrorKind::Closed).with_hint(hint));
        };
        let (first, last) = (head.offset, sources[sources.len() - 1].offset);
        let previous =
            outputs.iter().rfind(|it| (it.source.first, it.source.last) == (first, last));
        let source = Source { first, last, index: previous.map_or(0, |it| it.source.index + 1) };
        if let Some(at) = refused.iter().position(|(it, _)| *it == source) {
            return Err(refused.swap_remove(at).1);
        }
        let id = || event_id::derive(&self.targets.subscription, origin, sources, source.index);
        let record = event_id::add(record, sources, id);
        let (size, limit) = (record.size_bytes(), info.record_bytes_max);
        if size > limit {
            return Err(error(ErrorKind::TooLarge).with_hint(format!(
                "the record has {size} bytes with its headers, the limit is {limit}; raise the log's limit or store \
                 the payload elsewhere"
            )));
        }
        if *bytes + size as u64 > self.targets.bytes_max {
            return Err(error(ErrorKind::TooLarge).with_hint(format!(
                "the outputs of one turn may have {} bytes; raise `budget`",
                self.targets.bytes_max
            )));
        }
        *bytes += size as u64;
        // A slice of a source record would keep its whole buffer in memory, outside the budget.
        let record = record.detached();
        let emitted = Emitted { log, partition, record };
        outputs.push(Buffered { emitted, source, log: info.uuid });
        Ok(())
    }

    pub(crate) fn emitted(&self, output: &Output) -> Vec<Record> {
        let log = output.log.info().uuid;
        let buffer = lock(&self.buffer);
        let outputs = buffer.iter().flat_map(|buffer| &buffer.outputs);
        outputs.filter(|output| output.log == log).map(|it| it.emitted.record.clone()).collect()
    }

    /// Returns the outputs in the order of the calls, and refuses further ones.
    pub(crate) fn close(&self) -> Vec<Buffered> {
        lock(&self.buffer).take().map_or_else(Vec::new, |buffer| buffer.outputs)
    }
}

impl fmt::Debug for Emitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Emitter").finish_non_exhaustive()
    }
}

pub(crate) fn not_declared(output: &Output) -> Error {
    Error::new(ErrorKind::Config, format!("emit to log \"{}\"", output.log.info().name)).with_hint(
        "the turn's consumer has no such output; declare it with `ConsumerBuilder::output`, and emit in that \
         consumer's own process",
    )
}

/// Adds the context of the current span, or else that of the only source, unless the record has one.
fn with_trace_context(record: Record, sources: &[Stored]) -> Record {
    #[cfg(feature = "opentelemetry")]
    let record = record.with_trace_context();
    let [source] = sources else { return record };
    if record.headers().get("traceparent").is_some() {
        return record;
    }
    ["traceparent", "tracestate"].into_iter().fold(record, |record, name| {
        match source.headers().get(name) {
            Some(value) => record.with_header(name, value),
            None => record,
        }
    })
}
