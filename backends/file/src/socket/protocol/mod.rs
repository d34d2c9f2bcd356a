//! The messages on the socket, and their frames.
//!
//! ```text
//!  0        4                 12    13
//!  +--------+-----------------+-----+--------+
//!  | length | request id      | tag | fields |    little-endian; `length` counts what follows it
//!  +--------+-----------------+-----+--------+
//! ```
//!
//! A client sends `Hello` and waits for `Welcome`. It may then send requests without waiting. Each gets one response
//! with its id, in any order. Id 0 marks a message that answers no request.
//!
//! The frame header, `Hello` and `Goodbye` are the same in every version, so that a mismatch can be reported.

pub(crate) mod field;
mod frame;
pub(crate) mod message;
mod reports;
#[cfg(test)]
mod tests;

pub(crate) use self::frame::{BadFrame, Frame, Message, decode, encode};
pub(crate) use self::message::{
    Append, AppendRequest, AppendResult, Author, FolderId, Holder, LEASE_RANGE, LocalMember, MAGIC,
    MemberId, Request, Response, VERSION, Welcome, pick,
};
