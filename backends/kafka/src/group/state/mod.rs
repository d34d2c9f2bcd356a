//! A member's decisions. These components take the time as an argument and do no I/O.

mod idle;
mod ledger;
mod missing;
mod pulse;
mod readers;
mod standing;

pub(super) use idle::Idle;
pub(super) use ledger::{Ledger, Line, Raise};
pub(super) use missing::Missing;
pub(super) use pulse::Pulse;
pub(super) use readers::{Readers, Step};
pub(super) use standing::{Act, Standing};
