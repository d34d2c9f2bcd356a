//! Keeps dead-letter and park topics out of the sources that a pattern selects.

use std::sync::atomic::{AtomicBool, Ordering};

use procession_core::{
    Budget, Chunk, Error, ErrorKind, LETTER_HEADER, Log, Partition, Position, Stored, Want,
};

/// How much of a topic is read to recognize a dead-letter topic.
const SAMPLE_MAX: Budget = Budget::new(100, 1 << 20);

#[derive(Default)]
pub(super) struct SourceCheck {
    /// The topic was selected by a pattern, and has shown no ordinary record.
    is_unverified: AtomicBool,
}

impl SourceCheck {
    /// Has the topic checked at its first dead letter.
    pub(super) fn enable(&self) {
        self.is_unverified.store(true, Ordering::Relaxed);
    }

    /// Whether the topic's first records are all dead letters or control records. A source may have some dead letters
    /// that were sent back with their headers.
    pub(super) async fn holds_dead_letters(&self, log: &dyn Log) -> Result<bool, Error> {
        loop {
            let earliest = log.ends(Position::Earliest).await?;
            // A read would need a client of its own.
            if log.ends(Position::End).await? == earliest {
                self.enable();
                return Ok(false);
            }
            let starts = (0..).map(Partition::new).zip(earliest);
            let want = |(partition, from)| Want { partition, from, max: SAMPLE_MAX };
            match log.read(&starts.map(want).collect::<Vec<_>>(), SAMPLE_MAX).await {
                Ok(chunks) => {
                    let mut records = chunks.iter().flat_map(|chunk| &chunk.records).peekable();
                    let (is_empty, all_marked) = (records.peek().is_none(), records.all(is_marked));
                    self.is_unverified.store(all_marked, Ordering::Relaxed);
                    return Ok(all_marked && !is_empty);
                }
                // Retention has moved the start meanwhile.
                Err(error) if error.kind() == ErrorKind::Trimmed => {}
                Err(error) if error.is_retryable() => return Err(error),
                // A consumer gets the same error, and a producer needs no permission to read.
                Err(_) => return Ok(false),
            }
        }
    }

    /// Whether [`check`](Self::check) must pass before the chunk's records start.
    pub(super) fn applies_to(&self, chunk: &Chunk) -> bool {
        self.is_unverified.load(Ordering::Relaxed) && chunk.records.first().is_some_and(is_marked)
    }

    /// Fails if a topic that was empty when it matched has become a dead-letter topic.
    pub(super) async fn check(&self, log: &dyn Log, chunk: &Chunk) -> Result<(), Error> {
        if !(self.applies_to(chunk) && self.holds_dead_letters(log).await?) {
            return Ok(());
        }
        let operation = format!("consume topic \"{}\"", log.info().name);
        Err(Error::new(ErrorKind::Config, operation).with_hint(
            "it is a dead-letter or park topic, which matched the pattern while it was empty; narrow the pattern, or \
             resolve it again, which now leaves it out",
        ))
    }
}

fn is_marked(stored: &Stored) -> bool {
    stored.headers().get(LETTER_HEADER).is_some()
}
