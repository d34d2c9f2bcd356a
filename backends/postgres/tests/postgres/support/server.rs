//! A server of a test's own, to restart or to replace by a replica.

use std::net::TcpListener;
use std::process::Command;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/postgres");

pub(crate) struct Server {
    state: tempfile::TempDir,
    pub(crate) url: String,
}

impl Server {
    pub(crate) fn start() -> Self {
        Self::start_with("$script start")
    }

    /// Of the version in `PROCESSION_POSTGRES_NEW_BIN`, if that is set.
    pub(crate) fn start_newer() -> Self {
        Self::start_with(
            "PROCESSION_POSTGRES_BIN=${PROCESSION_POSTGRES_NEW_BIN:-$PROCESSION_POSTGRES_BIN} $script start",
        )
    }

    /// Also returns the URL of its PgBouncer.
    pub(crate) fn start_with_pgbouncer() -> (Self, String) {
        let server = Self::start_with("$script start --pgbouncer");
        let url = server.shell(r#". "$state/env"; echo $PROCESSION_PGBOUNCER"#);
        (server, url)
    }

    fn start_with(command: &str) -> Self {
        let mut server = Self { state: tempfile::tempdir().unwrap(), url: String::new() };
        server.url = server.shell(&format!(
            r#"{command} --state "$state" >&2; . "$state/env"; echo $PROCESSION_POSTGRES"#
        ));
        server
    }

    /// Runs shell commands as the server's user, beside its folder `data`, with its URL in `DATABASE`. Returns their output.
    pub(crate) fn run(&self, commands: &str) -> String {
        let quoted = commands.replace('\'', r"'\''");
        self.shell(&format!("DATABASE={} as_server bash -eo pipefail -c '{quoted}'", self.url))
    }

    pub(crate) fn restart(&self) {
        self.shell(r#"$script restart --state "$state""#);
    }

    pub(crate) fn crash(&self) {
        self.shell(r#"$script restart --crash --state "$state""#);
    }

    /// Loads a dump of another database.
    pub(crate) fn restore(&self, from: &str) {
        let to = &self.url;
        self.shell(&format!(
            "$state/bin/pg_dump {from} | $state/bin/psql -q -v ON_ERROR_STOP=1 {to}"
        ));
    }

    /// Starts a streaming replica, and returns its URL.
    pub(crate) fn replicate(&self) -> String {
        self.start_backup("-R")
    }

    /// Starts a copy of the data directory as a second primary, and returns its URL.
    pub(crate) fn copy(&self) -> String {
        self.start_backup("")
    }

    fn start_backup(&self, flags: &str) -> String {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let options =
            format!("-p {port} -c listen_addresses=127.0.0.1 -c unix_socket_directories=''");
        self.shell(&format!(
            "as_server pg_basebackup -d {} -D replica {flags} --no-sync -c fast
            as_server pg_ctl -D replica -l replica.log -w start -o \"{options}\"",
            self.url
        ));
        format!("postgres://postgres@127.0.0.1:{port}/postgres")
    }

    /// Stops the primary at once, and promotes the replica.
    pub(crate) fn fail_over(&self) {
        self.shell(
            "as_server pg_ctl -D data -m immediate -w stop; as_server pg_ctl -D replica -w promote",
        );
    }

    fn shell(&self, commands: &str) -> String {
        let output = self.command(commands).output().unwrap();
        assert!(output.status.success(), "{commands}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn command(&self, commands: &str) -> Command {
        // PostgreSQL refuses to run as root.
        let prelude = r#"set -eo pipefail
            as_server() (
                cd "$state/home"; PATH=$(readlink "$state/bin"):$PATH
                [ "$EUID" -ne 0 ] || set -- setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups "$@"
                exec "$@" </dev/null
            )"#;
        let mut command = Command::new("bash");
        command.args(["-c", &format!("{prelude}\n{commands}")]);
        command.env("script", SCRIPT).env("state", self.state.path());
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let stop = r#"as_server pg_ctl -D replica -m immediate -w stop || true; $script stop --state "$state""#;
        _ = self.command(stop).output();
    }
}
