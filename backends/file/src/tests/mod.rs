//! The promises of the crate, by topic.

mod appending;
mod backup;
mod basics;
mod blocking;
mod closing;
#[cfg(feature = "lz4")]
mod compression;
mod crash;
mod damage;
mod faults;
mod fixture;
mod fuzz;
mod growth;
mod history;
mod holes;
mod kill;
mod machine;
mod memory_disk;
#[cfg(unix)]
mod open_files;
mod opening;
#[cfg(target_os = "linux")]
mod preallocation;
mod producers;
mod progress;
mod read_only;
mod reading;
mod recycling;
mod resizing;
mod retained;
mod retention;
mod shutdown;
mod space;
mod stale_tail;
mod stepped;
mod stepping;
mod subscriptions;
mod support;
mod verify;
