//! A client's side of the socket.
//!
//! | Module | Job |
//! |---|---|
//! | `primary` | Names the primary in errors |
//! | `handshake` | Connects and exchanges `Hello` and `Welcome` |
//! | `connection` | The thread that sends requests and matches their responses |
//! | `appends` | Turns batches into requests, and responses into outcomes |
//! | `store` | The primary's progress store, for an operator |

mod appends;
mod connection;
mod handshake;
mod primary;
mod store;

pub(crate) use self::appends::Appends;
pub(crate) use self::connection::Connection;
pub(crate) use self::store::RemoteStore;
