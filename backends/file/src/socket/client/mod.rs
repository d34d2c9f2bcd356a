//! A client's side of the socket. Every shared handle is a client, also in the primary's own process.
//!
//! | Module | Job |
//! |---|---|
//! | `primary` | Names the primary in errors |
//! | `handshake` | Connects and exchanges `Hello` and `Welcome` |
//! | `link` | Finds the primary, or makes this process the primary |
//! | `receipts` | The outcomes of one batch |
//! | `appends` | Numbers records, and repeats them after a takeover; a state machine |
//! | `bypass` | Decides when the primary appends its own records directly |
//! | `connection` | The handle through which requests are queued |
//! | `driver` | The thread that sends requests, matches their responses and reconnects |
//! | `store` | Forwards requests to the primary's progress store |
//! | `membership` | Renews the leases of a shared handle's members |

mod appends;
mod bypass;
mod connection;
mod driver;
mod handshake;
mod link;
mod membership;
mod primary;
mod receipts;
mod store;

pub(crate) use self::connection::Connection;
pub(crate) use self::driver::start;
pub(crate) use self::handshake::{ask, welcome};
pub(crate) use self::link::{Hooks, Linker};
pub(crate) use self::membership::SharedMembership;
pub(crate) use self::store::forward;
