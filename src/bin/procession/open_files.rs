//! The process's limit of open files. Each request or command takes at least one, and the default of macOS is 256.

/// Raises the soft limit towards the hard one. If that fails, the limit stays as it is.
#[cfg(unix)]
pub(crate) fn raise_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    // Commands inherit the limit, and some close every possible descriptor, so it stays far below a hard limit of
    // millions. macOS may refuse more than the second value, whatever its hard limit.
    const WANTED: [u64; 2] = [65_536, 10_240];

    let old = getrlimit(Resource::Nofile);
    for wanted in WANTED {
        let new = wanted.min(old.maximum.unwrap_or(u64::MAX));
        if old.current.is_none_or(|it| it >= new)
            || setrlimit(Resource::Nofile, Rlimit { current: Some(new), ..old }).is_ok()
        {
            return;
        }
    }
}

#[cfg(not(unix))]
pub(crate) const fn raise_limit() {}

/// Warns if this many connections would leave too few files for the logs and the health checks.
pub(crate) fn check_limit(connections: usize) {
    const RESERVE: u64 = 64;

    #[cfg(unix)]
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    #[cfg(not(unix))]
    let limit = None::<u64>;
    let needed = connections as u64 + RESERVE;
    if let Some(limit) = limit.filter(|it| *it < needed) {
        crate::output::note(&format!(
            "this process may open {limit} files, but {connections} requests at a time need about {needed}, so \
             requests and health checks can fail; raise the hard limit (`ulimit -Hn`), or lower --concurrency"
        ));
    }
}
