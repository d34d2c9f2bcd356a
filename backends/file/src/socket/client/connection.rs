//! The handle through which requests are queued for the primary, whichever process that is.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Wake;

use futures::channel::{mpsc, oneshot};
use procession_core::{Appending, Batch, Error, ErrorKind};

use super::bypass::Bypass;
use super::primary::{OPERATION, Primary};
use super::receipts::{Entry, split};
use crate::segment::stream::SegmentStream;
use crate::socket::presence::ClientId;
use crate::socket::protocol::{Author, MemberId, Request, Response};
use crate::socket::wire::Wakeup;
use crate::sync::IgnorePoison;

/// A request that is safe to repeat, and the function that gets its result outside all locks.
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) done: Done,
}

type Done = Box<dyn FnOnce(Result<Response, Error>) + Send>;

/// Cheap to clone. The driver runs until [`close`](Self::close) is called.
#[derive(Clone)]
pub(crate) struct Connection(Arc<Shared>);

struct Shared {
    id: ClientId,
    folder: PathBuf,
    wakeup: Arc<Wakeup>,
    bypass: Arc<Bypass>,
    queue: Mutex<Queue>,
    /// Changed under the lock of `queue`.
    is_closed: AtomicBool,
    members: Mutex<Vec<Member>>,
    last_member: AtomicU64,
}

struct Member {
    subscription: Arc<str>,
    /// Asks for a renewal. It is closed once the member has left.
    changes: mpsc::Sender<()>,
}

/// Bounded by the callers: a producer's permits are held until its appends are answered.
#[derive(Default)]
pub(super) struct Queue {
    pub(super) calls: Vec<Call>,
    pub(super) entries: Vec<Entry>,
}

impl Connection {
    pub(super) fn new(id: ClientId, folder: PathBuf, wakeup: Arc<Wakeup>) -> Self {
        let (bypass, queue, is_closed, members, last_member) = Default::default();
        Self(Arc::new(Shared {
            id,
            folder,
            wakeup,
            bypass,
            queue,
            is_closed,
            members,
            last_member,
        }))
    }

    /// Whether the batch must be appended directly. Otherwise it must be passed to [`append`](Self::append).
    pub(crate) fn bypasses(&self, batch: &Batch, is_primary: bool) -> bool {
        self.0.bypass.admits(batch.records.len(), is_primary)
    }

    /// `stream` has the primary's limits.
    pub(crate) fn append(&self, stream: &SegmentStream, batch: Batch) -> Appending {
        let (appending, entries) = split(stream, batch, Arc::clone(&self.0.bypass));
        let Some(mut queue) = self.open_queue() else {
            entries.into_iter().for_each(|entry| entry.fail(&self.closed()));
            return appending;
        };
        let was_empty = queue.entries.is_empty();
        queue.entries.extend(entries);
        drop(queue);
        if was_empty {
            self.0.wakeup.wake_by_ref();
        }
        appending
    }

    /// Sends a request, and takes the result from the response with `pick`.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        request: Request,
        pick: fn(Response) -> Option<T>,
    ) -> Result<T, Error> {
        let (sender, receiver) = oneshot::channel();
        self.submit(request, pick, move |result| drop(sender.send(result)));
        receiver.await.unwrap_or_else(|_| Err(self.closed()))
    }

    /// Like [`call`](Self::call), but passes the result to `done`.
    pub(crate) fn submit<T: 'static>(
        &self,
        request: Request,
        pick: fn(Response) -> Option<T>,
        done: impl FnOnce(Result<T, Error>) + Send + 'static,
    ) {
        let this = self.clone();
        let done: Done = Box::new(move |result| {
            let invalid = || Primary::of(&this.0.folder).invalid();
            done(result.and_then(|response| pick(response).ok_or_else(invalid)));
        });
        let Some(mut queue) = self.open_queue() else { return done(Err(self.closed())) };
        queue.calls.push(Call { request, done });
        drop(queue);
        self.0.wakeup.wake_by_ref();
    }

    /// Refuses further requests. The driver ends when the queued ones are answered.
    pub(crate) fn close(&self) {
        if let Some(_queue) = self.open_queue() {
            self.0.is_closed.store(true, Ordering::SeqCst);
        }
        self.0.wakeup.wake_by_ref();
        self.request_renewals();
    }

    pub(super) fn folder(&self) -> &Path {
        &self.0.folder
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.is_closed.load(Ordering::SeqCst)
    }

    pub(crate) fn closed(&self) -> Error {
        Error::new(ErrorKind::Closed, OPERATION).at_path(&self.0.folder)
    }

    /// Moves the queued requests into `empty`. Returns whether they are the last ones.
    pub(super) fn take(&self, empty: &mut Queue) -> bool {
        let mut queue = self.0.queue.lock().ignore_poison();
        std::mem::swap(&mut *queue, empty);
        self.is_closed()
    }

    /// Whether the handle is closed and nothing is queued.
    pub(super) fn is_finished(&self) -> bool {
        let queue = self.0.queue.lock().ignore_poison();
        self.is_closed() && queue.calls.is_empty() && queue.entries.is_empty()
    }

    /// The receiver gets a message when the member should renew at once. Closing it removes the member.
    pub(super) fn add_member(&self, subscription: &Arc<str>) -> (MemberId, mpsc::Receiver<()>) {
        let (changes, receiver) = mpsc::channel(0);
        self.members().push(Member { subscription: Arc::clone(subscription), changes });
        ((self.0.id, self.0.last_member.fetch_add(1, Ordering::Relaxed)), receiver)
    }

    pub(super) fn request_renewals(&self) {
        // A full channel already has the request.
        self.members().iter_mut().for_each(|member| _ = member.changes.try_send(()));
    }

    /// Who changes the progress of `subscription` through this handle.
    pub(super) fn author(&self, subscription: &str) -> Author {
        if self.members().iter().any(|member| *member.subscription == *subscription) {
            Author::Member { client: self.0.id }
        } else {
            Author::Other
        }
    }

    fn members(&self) -> MutexGuard<'_, Vec<Member>> {
        let mut members = self.0.members.lock().ignore_poison();
        members.retain(|member| !member.changes.is_closed());
        members
    }

    fn open_queue(&self) -> Option<MutexGuard<'_, Queue>> {
        let queue = self.0.queue.lock().ignore_poison();
        (!self.is_closed()).then_some(queue)
    }
}
