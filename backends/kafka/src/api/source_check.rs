//! Keeps the dead-letter, park, controls and overflow topics of any subscription out of the sources that a pattern selects.
//!
//! Only a consumer's claim shows that a topic is one: it precedes that consumer's letters, and names the topic. The
//! letters themselves prove nothing, because an operator may copy them back to a source. In a controls or overflow
//! topic, every record is a claim, except those from before 0.2.

use std::sync::atomic::{AtomicBool, Ordering};

use procession_core::production::is_claim_in;
use procession_core::{
    Budget, Chunk, Error, ErrorKind, LETTER_HEADER, Log, Partition, Position, Want,
};

/// How much of a topic is searched for a claim when it is matched.
const SAMPLE_MAX: Budget = Budget::new(100, 1 << 20);

#[derive(Default)]
pub(super) struct SourceCheck {
    /// The topic was selected by a pattern.
    is_enabled: AtomicBool,
}

impl SourceCheck {
    /// Has the topic's records checked before they start.
    pub(super) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Whether the chunk shows that a pattern has selected such a topic.
    pub(super) fn refuses(&self, log: &dyn Log, chunk: &Chunk) -> bool {
        self.is_enabled.load(Ordering::Relaxed) && has_claim(log, chunk)
    }

    /// Fails if it [`refuses`](Self::refuses) the chunk.
    pub(super) fn check(&self, log: &dyn Log, chunk: &Chunk) -> Result<(), Error> {
        if !self.refuses(log, chunk) {
            return Ok(());
        }
        let operation = format!("consume topic \"{}\"", log.info().name);
        Err(Error::new(ErrorKind::Config, operation).with_hint(
            "it is a dead-letter, park, controls or overflow topic, which no consumer had claimed when it matched the \
             pattern; narrow the pattern",
        ))
    }
}

/// Whether a claim is among the topic's first records.
pub(super) async fn starts_with_claim(log: &dyn Log) -> Result<bool, Error> {
    loop {
        let earliest = log.ends(Position::Earliest).await?;
        // A read would need a client of its own.
        if log.ends(Position::End).await? == earliest {
            return Ok(false);
        }
        let starts = (0..).map(Partition::new).zip(earliest);
        let want = |(partition, from)| Want { partition, from, max: SAMPLE_MAX };
        match log.read(&starts.map(want).collect::<Vec<_>>(), SAMPLE_MAX).await {
            Ok(chunks) => return Ok(chunks.iter().any(|chunk| has_claim(log, chunk))),
            // Retention has moved the start meanwhile.
            Err(error) if error.kind() == ErrorKind::Trimmed => {}
            Err(error) if error.is_retryable() => return Err(error),
            // A consumer gets the same error, and a producer needs no permission to read.
            Err(_) => return Ok(false),
        }
    }
}

fn has_claim(log: &dyn Log, chunk: &Chunk) -> bool {
    // Every record of a dead-letter topic has the header, so other topics pay for one record of a chunk.
    let Some(last) = chunk.records.last() else { return false };
    match last.headers().get(LETTER_HEADER) {
        Some(_) => chunk.records.iter().any(|stored| is_claim_in(log, stored)),
        None => is_claim_in(log, last),
    }
}
