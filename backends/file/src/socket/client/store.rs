//! Forwards requests to the primary's progress store.

use procession_core::{Committed, Error, ErrorKind};

use super::connection::Connection;
use crate::requests::mailbox::Reply;
use crate::requests::progress::ProgressRequest;
use crate::socket::protocol::{Author, Request, Response, pick};

pub(crate) fn forward(connection: &Connection, request: ProgressRequest) {
    let (request, by) = match request {
        ProgressRequest::WithoutMembers(request) => (*request, Author::Operator),
        request => {
            let by = request
                .keys()
                .first()
                .map_or(Author::Other, |key| connection.author(&key.subscription));
            (request, by)
        }
    };
    let done = pick!(Response::Done => ());
    match request {
        ProgressRequest::Claim(key, floor, start, reply) => {
            let pick = pick!(Response::Claimed { claim } => claim);
            connection.submit(Request::Claim { key, floor, start, by }, pick, answer(reply));
        }
        ProgressRequest::Commit(commits, reply) => {
            let (count, pick) = (commits.len(), pick!(Response::Committed { results } => results));
            connection.submit(Request::Commit { commits, by }, pick, move |result| {
                // An error means that nothing was written, but an earlier primary may have done so.
                answer(reply)(result.or_else(|error| match error.kind() {
                    ErrorKind::Locked | ErrorKind::Closed => Err(error),
                    _ => Ok(vec![Committed::Unknown(error); count]),
                }));
            });
        }
        ProgressRequest::Read(key, reply) => {
            let pick = pick!(Response::Progress { progress } => progress);
            connection.submit(Request::Progress { key }, pick, answer(reply));
        }
        ProgressRequest::List(reply) => {
            connection.submit(Request::Keys, pick!(Response::Keys { keys } => keys), answer(reply));
        }
        ProgressRequest::Forget(key, reply) => {
            connection.submit(Request::Forget { key }, done, answer(reply));
        }
        ProgressRequest::Subscriptions(.., reply) => {
            let pick = pick!(Response::Subscriptions { states } => states);
            connection.submit(Request::Subscriptions, pick, answer(reply));
        }
        ProgressRequest::Remove { name, force, reply } => {
            connection.submit(Request::Remove { name, force }, done, answer(reply));
        }
        other => other
            .fail(&Error::new(ErrorKind::Unsupported, "use the progress store of a shared log")),
    }
}

fn answer<T>(reply: Reply<T>) -> impl FnOnce(Result<T, Error>) {
    // The caller may have dropped its future.
    move |result| drop(reply.send(result))
}
