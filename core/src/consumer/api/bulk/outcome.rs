//! What a bulk handler returns.

use std::error::Error as _;

use crate::{BoxError, Failure};

/// The result of a [`Bulk`](crate::Bulk) call that has not failed as a whole. A handler returns what converts to it:
///
/// - `()`: every turn is done.
/// - `Vec<Result<(), E>>`: a result for each turn, in their order. Each counts like that of an ordinary handler. With
///   any other number of results, the call has failed. If that happens until a turn has no attempt left, the consumer
///   stops, whatever its policy is.
#[derive(Debug)]
pub struct BulkOutcome(Option<Vec<Result<(), BoxError>>>);

/// A result for each turn of a call, or the failure of the whole call.
pub(super) type Results = Result<Vec<Result<(), Failure>>, Failure>;

impl From<()> for BulkOutcome {
    fn from((): ()) -> Self {
        Self(None)
    }
}

impl<E: Into<BoxError>> From<Vec<Result<(), E>>> for BulkOutcome {
    fn from(results: Vec<Result<(), E>>) -> Self {
        Self(Some(results.into_iter().map(|it| it.map_err(Into::into)).collect()))
    }
}

pub(super) fn results_of(output: Result<BulkOutcome, Failure>, turns: usize) -> Results {
    // A count of done records cannot apply to every turn of a call.
    match output.map_err(Failure::of_whole_turn)?.0 {
        None => Ok((0..turns).map(|_| Ok(())).collect()),
        Some(each) if each.len() == turns => {
            Ok(each.into_iter().map(|it| it.map_err(failure_of)).collect())
        }
        Some(each) => Err(Failure::bug(format!(
            "the bulk handler returned {} results instead of {turns}; return one for each turn, in their order",
            each.len()
        ))),
    }
}

/// Finds the `Failure` in an error, and leaves any other error to the consumer's `classify`.
pub(super) fn failure_of(error: impl Into<BoxError>) -> Failure {
    Failure::unavailable_if(error, |_| false)
}

/// The sources of a failure, on one line.
pub(super) fn describe(failure: &Failure) -> String {
    let causes = std::iter::successors(failure.source(), |it| (*it).source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
