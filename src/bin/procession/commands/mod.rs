//! One module per command, each with its arguments and a `run` function.

pub(crate) mod cat;
pub(crate) mod completions;
pub(crate) mod consume;
pub(crate) mod letters;
pub(crate) mod plan;
pub(crate) mod send;
