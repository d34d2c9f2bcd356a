//! A bounded pool of buffers that fetched records share.
//!
//! A buffer per record costs two allocations that another thread frees, a large part of the
//! per-record cost. But one long-lived record pins its whole shared buffer, so the pool is bounded.
//! While all its buffers are pinned, each record gets its own allocation.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// The size of one shared buffer.
const BYTES: usize = 16 << 10;
/// Larger records get their own allocation.
const RECORD_MAX: usize = BYTES / 8;
/// How many pinned buffers one search examines.
const SEARCH_MAX: usize = 4;
/// After a failed search, this many records get their own allocation before the next search.
const SEARCH_BACKOFF: u32 = 64;

#[derive(Debug)]
pub(crate) struct BufferPool {
    /// The unused part of the current buffer.
    open: BytesMut,
    /// The other buffers, oldest first, because those are most likely to be free.
    filled: VecDeque<BytesMut>,
    filled_max: usize,
    backoff: u32,
}

impl BufferPool {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let (open, filled) = (BytesMut::with_capacity(BYTES), VecDeque::new());
        Self { open, filled, filled_max: bytes_max / BYTES, backoff: 0 }
    }

    /// Concatenates both slices, in a shared buffer if possible.
    pub(crate) fn join(&mut self, first: &[u8], second: &[u8]) -> Bytes {
        let bytes = first.len() + second.len();
        if bytes > RECORD_MAX || self.open.capacity() < bytes && !self.rotate() {
            return join(first, second);
        }
        self.open.extend_from_slice(first);
        self.open.extend_from_slice(second);
        self.open.split().freeze()
    }

    /// Switches to a free or new buffer. Returns `false` if the pool is exhausted.
    fn rotate(&mut self) -> bool {
        if self.backoff > 0 {
            self.backoff -= 1;
            return false;
        }
        for _ in 0..SEARCH_MAX.min(self.filled.len()) {
            let Some(mut next) = self.filled.pop_front() else { break };
            let free = next.try_reclaim(BYTES);
            if free {
                std::mem::swap(&mut self.open, &mut next);
            }
            self.filled.push_back(next);
            if free {
                return true;
            }
        }
        if self.filled.len() < self.filled_max {
            let full = std::mem::replace(&mut self.open, BytesMut::with_capacity(BYTES));
            self.filled.push_back(full);
            return true;
        }
        self.backoff = SEARCH_BACKOFF;
        false
    }
}

/// Concatenates both slices in a new allocation.
pub(crate) fn join(first: &[u8], second: &[u8]) -> Bytes {
    let mut both = Vec::with_capacity(first.len() + second.len());
    both.extend_from_slice(first);
    both.extend_from_slice(second);
    both.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNT_MAX: usize = 256;

    /// Holds one record in sixteen, which pins every buffer.
    #[test]
    fn pinned_buffers_are_bounded_and_further_records_allocate() {
        let mut buffers = BufferPool::new(COUNT_MAX * BYTES);
        let mut held = Vec::new();
        for n in 0..COUNT_MAX * 32 {
            let record = buffers.join(&[n as u8; 24], &[!(n as u8); 1000]);
            assert_eq!(record[..24], [n as u8; 24]);
            if n % 16 == 0 {
                held.push((n as u8, record));
            }
        }
        assert_eq!(buffers.filled.len(), COUNT_MAX);
        // The pool is exhausted, so this is a separate allocation.
        assert!(buffers.join(b"key", b"value").is_unique());
        for (n, record) in held {
            assert!(record[..24] == [n; 24] && record[24..] == [!n; 1000], "written over");
        }
        for _ in 0..SEARCH_BACKOFF {
            buffers.join(b"key", b"value");
        }
        assert!(!buffers.join(b"key", b"value").is_unique(), "shared again");
        assert_eq!(buffers.filled.len(), COUNT_MAX);
    }

    #[test]
    fn short_lived_records_reuse_few_buffers() {
        let mut buffers = BufferPool::new(COUNT_MAX * BYTES);
        let mut held = VecDeque::new();
        for n in 0..20_000_u32 {
            held.push_back((n, buffers.join(&n.to_le_bytes(), &[0; 200])));
            if held.len() > 500 {
                let (n, record) = held.pop_front().unwrap();
                assert_eq!(record[..4], n.to_le_bytes());
            }
        }
        assert!(buffers.filled.len() < 10, "{}", buffers.filled.len());
    }

    #[test]
    fn large_records_bypass_the_pool_and_empty_ones_work() {
        let mut buffers = BufferPool::new(COUNT_MAX * BYTES);
        assert!(buffers.join(b"key", &[0; RECORD_MAX]).is_unique());
        assert!(buffers.join(b"", b"").is_empty());
    }
}
