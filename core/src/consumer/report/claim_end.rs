//! Why a claim has ended.

/// How a claim has ended; see [`ConsumerBuilder::on_claim_end`](crate::ConsumerBuilder::on_claim_end).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClaimEnd {
    /// The partition was drained for a rebalance, a seek or a shutdown. All its finished records and their outputs are
    /// committed, so the next claim repeats none, unless a seek asks for that.
    HandedOver,
    /// The claim has ended before that, as after a lost session, a failed commit or a refused output. Finished records
    /// may run again, and turns may still be running.
    Lost,
}
