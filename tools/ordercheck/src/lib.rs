//! Checks a recorded run for ordering violations, loss and duplicates.
//!
//! A *history* has one JSON object per line: sends, stored records, the start and end of turns,
//! effects and commits. [`Checker`] reads it line by line and reports which of fifteen rules (A1 to
//! A15) it breaks, with the lines that show it. The checker is independent of the system that wrote
//! the history. [`Recorder`] writes histories, and the crate's README describes the format and the
//! rules.
//!
//! ```
//! use procession_ordercheck::{Checker, Options};
//!
//! let mut checker = Checker::new(Options::default());
//! checker.line(r#"{"t":1,"e":"stored","o":0,"g":"a","seq":0}"#)?;
//! checker.line(r#"{"t":2,"e":"stored","o":1,"g":"a","seq":1}"#)?;
//! checker.line(r#"{"t":3,"e":"begin","o":1,"g":"a","m":"m1","ep":1}"#)?;
//! let report = checker.finish();
//! assert_eq!(report.count(3), 1, "offset 1 overtook offset 0");
//! # Ok::<(), procession_ordercheck::Malformed>(())
//! ```
//!
//! Memory grows with the live groups and open offsets, plus about seven bytes per stored record;
//! the README lists other costs. Rare events cost one map entry each: a record whose `seq` appears
//! only in a later line, a `stored` line that contradicts an earlier one, and a barrier. Checking a
//! group whose routing epoch decreased scans all its waiting records, which is slow.
//!
//! # How anomalies are counted
//!
//! | Rule | Reported once per |
//! |---|---|
//! | A1, A3, A8, A13, A15 | Turn that begins or ends where it must not; A8 also per record stored off its route |
//! | A2, A9 | Late record |
//! | A4, A14 | Record and subscription; A4 also per send |
//! | A5 | Record and subscription, at the first commit that covers it too early |
//! | A6, A7 | Commit, effect or claim; A7 also per late turn, with [`Checker::strict_zombies`] |
//! | A10 | Record, group and reason |
//! | A11 | Crash or handoff with too many replays, and replay without either |
//! | A12 | Extra effect |
//!
//! # Edge cases
//!
//! - A record that is not stored yet belongs to the last route to its partition, or else to the
//!   last route. Events about it keep that position.
//! - A record logged late belongs to the route of the next record in its partition.
//! - If a routing epoch is routed twice, the last route before the record was stored counts.
//!   Partitions with equal epochs are not ordered relative to each other.
//! - A redrive does not make a record terminal (A5). It does exempt the record from A3, and A13
//!   applies from then on.
//! - A later `stored` line for an offset supplies a missing `seq`. Contradicting lines (A10) each
//!   still match their send (A4), and can be inverted (A9) or belong to a failed send (A10). A
//!   record without a `seq` matches the lowest unmatched `ok` send of its group.
//! - `--allow-backlog` uses the offsets that `ok` or `unknown` commits cover, whether or not a
//!   record is stored at each.
//! - A group stays parked across `trim` and `reset`. A record that was trimmed, redriven and then
//!   passed by a reset is terminal again, even if a second reset goes back below it.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod check;
mod event;
pub mod explain;
mod hash;
mod isolated;
mod names;
mod packed;
mod parse;
mod plot;
mod queue;
mod ranges;
mod record;
#[cfg(test)]
mod reference;
mod report;

pub use check::{Checker, Options};
pub use event::{Applied, Committed, Event, Group, Owner, Parting, Place, Sent, Verdict};
pub use isolated::Isolated;
pub use parse::{Malformed, hex, parse, parse_with_isolated};
pub use plot::{PARTS_MAX, Plot};
pub use record::{Member, Recorder};
pub use report::{Anomaly, Counts, Report};

/// The README's example runs.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
