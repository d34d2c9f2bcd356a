//! Frames on a non-blocking stream, and waiting for streams and wakers together.

use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;
use std::time::Instant;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::protocol::{BadFrame, Frame, Message, decode, encode};

/// The most that one [`Wire::read`] takes, so that a busy stream does not delay others. An idle buffer shrinks to it.
const READ_BYTES: usize = 64 << 10;

/// A stream with its input and output buffers. The owner bounds them, by decoding before it reads again and by
/// watching [`unsent`](Self::unsent).
#[derive(Debug)]
pub(crate) struct Wire {
    stream: UnixStream,
    input: Vec<u8>,
    /// The length of the prefix of `input` that is decoded.
    decoded: usize,
    output: Vec<u8>,
}

impl Wire {
    pub(crate) fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self { stream, input: Vec::new(), decoded: 0, output: Vec::new() })
    }

    /// Reads what has arrived. Returns whether there was anything; the end of the stream is an error.
    pub(crate) fn read(&mut self) -> io::Result<bool> {
        self.input.drain(..std::mem::take(&mut self.decoded));
        let start = self.input.len();
        if start == 0 {
            self.input.shrink_to(READ_BYTES);
        }
        self.input.resize(start + READ_BYTES, 0);
        let read = self.stream.read(&mut self.input[start..]);
        self.input.truncate(start + *read.as_ref().unwrap_or(&0));
        match read {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) => Ok(true),
            Err(e) if is_not_ready(&e) => Ok(false),
            Err(e) => Err(e),
        }
    }

    /// The next frame that has been read completely.
    pub(crate) fn next<M: Message>(&mut self, max: usize) -> Result<Option<Frame<M>>, BadFrame> {
        let frame = decode::<M>(&self.input[self.decoded..], max)?;
        self.decoded += frame.as_ref().map_or(0, |frame| frame.bytes);
        Ok(frame)
    }

    /// Buffers a frame until [`flush`](Self::flush).
    pub(crate) fn send(&mut self, id: u64, message: &impl Message) {
        encode(&mut self.output, id, message);
    }

    /// Writes as much as the stream takes. Returns whether it took anything.
    pub(crate) fn flush(&mut self) -> io::Result<bool> {
        if self.output.is_empty() {
            return Ok(false);
        }
        match self.stream.write(&self.output) {
            Ok(written) => {
                self.output.drain(..written);
                if self.output.is_empty() {
                    self.output.shrink_to(READ_BYTES);
                }
                Ok(written > 0)
            }
            Err(e) if is_not_ready(&e) => Ok(false),
            Err(e) => Err(e),
        }
    }

    pub(crate) const fn unsent(&self) -> usize {
        self.output.len()
    }

    /// What to wait for: room for unsent bytes and, with `read`, input.
    pub(crate) fn interest(&self, read: bool) -> PollFd<'_> {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::IN, read);
        flags.set(PollFlags::OUT, !self.output.is_empty());
        PollFd::new(&self.stream, flags)
    }
}

fn is_not_ready(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// Interrupts the thread in [`wait`](Self::wait), from any other.
#[derive(Debug)]
pub(crate) struct Wakeup {
    sender: UnixStream,
    receiver: UnixStream,
    /// Saves the system call while a wake-up is already pending.
    pending: AtomicBool,
}

impl Wakeup {
    pub(crate) fn new() -> io::Result<Arc<Self>> {
        let (sender, receiver) = UnixStream::pair()?;
        sender.set_nonblocking(true)?;
        receiver.set_nonblocking(true)?;
        Ok(Arc::new(Self { sender, receiver, pending: AtomicBool::new(false) }))
    }

    /// Blocks until a wake-up, an event of `fds` or the deadline, and returns the events of each of `fds`. It may
    /// return early.
    pub(crate) fn wait<'a>(
        &'a self,
        fds: impl IntoIterator<Item = PollFd<'a>>,
        deadline: Option<Instant>,
    ) -> Vec<PollFlags> {
        let mut all = vec![PollFd::new(&self.receiver, PollFlags::IN)];
        all.extend(fds);
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        // An interruption leaves all events empty.
        let _ = poll(&mut all, left.and_then(|left| Timespec::try_from(left).ok()).as_ref());
        if !all[0].revents().is_empty() {
            // Read first: in the other order, the byte of a later wake-up could be lost while the flag stays set.
            let _ = (&self.receiver).read(&mut [0; 8]);
            self.pending.swap(false, Ordering::SeqCst);
        }
        all[1..].iter().map(PollFd::revents).collect()
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.pending.swap(true, Ordering::SeqCst) {
            // Cannot fail: both ends are open, and at most one byte is buffered.
            let _ = (&self.sender).write(&[1]);
        }
    }
}
