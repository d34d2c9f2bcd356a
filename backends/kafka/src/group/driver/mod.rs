//! A member's I/O: the poll loop, and the requests and futures that it runs.

mod consumer_task;
mod handoff;
mod intake;
mod join;
mod loop_config;
mod poll_loop;
mod progress;
#[cfg(test)]
pub(super) mod testing;

pub(crate) use consumer_task::{Jobs, job_channel};
pub(crate) use join::JoinConfig;
pub(crate) use loop_config::LoopConfig;
pub(crate) use poll_loop::PollLoop;
