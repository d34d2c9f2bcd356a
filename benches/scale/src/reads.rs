//! Counts the bytes that this process reads from files and from brokers.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anyhow::{Context, Result};
use libc::{c_int, msghdr, ssize_t};

static RECEIVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Bytes read so far, including those served from the page cache.
pub(crate) fn total_bytes() -> Result<u64> {
    let io = std::fs::read_to_string("/proc/self/io").context("cannot read /proc/self/io")?;
    let rchar = io.lines().find_map(|line| line.strip_prefix("rchar: "));
    let read: u64 = rchar.context("/proc/self/io has no rchar")?.parse()?;
    Ok(read + RECEIVED_BYTES.load(Relaxed))
}

/// Replaces the C library's `recvmsg`, which librdkafka uses and `rchar` does not count.
#[expect(unsafe_code, reason = "defines a C symbol that makes one system call")]
#[unsafe(no_mangle)]
unsafe extern "C" fn recvmsg(socket: c_int, message: *mut msghdr, flags: c_int) -> ssize_t {
    // SAFETY: the caller upholds the contract of `recvmsg`, and `syscall` sets `errno` as it would.
    let received = unsafe { libc::syscall(libc::SYS_recvmsg, socket, message, flags) };
    RECEIVED_BYTES.fetch_add(u64::try_from(received).unwrap_or(0), Relaxed);
    received as ssize_t
}
