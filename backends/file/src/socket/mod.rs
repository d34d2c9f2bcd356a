//! The Unix socket through which other processes reach the *primary*, the process that holds a log's lock.
//!
//! | Module | Job |
//! |---|---|
//! | `protocol` | Messages and their frames; pure functions |
//! | `address` | Binds and finds the socket file |
//! | `acceptor` | Accepts connections, here and for worker leases |
//! | `presence` | The lock file of each shared handle |
//! | `names` | The names of members |
//! | `wire` | Non-blocking framed I/O, and waiting for it |
//! | `server` | The primary's thread |
//! | `client` | A client's thread |

pub(crate) mod acceptor;
pub(crate) mod address;
pub(crate) mod client;
pub(crate) mod names;
pub(crate) mod presence;
pub(crate) mod protocol;
pub(crate) mod server;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

pub(crate) use self::address::{Listener, bind};
pub(crate) use self::server::{Server, Service, living_member};
