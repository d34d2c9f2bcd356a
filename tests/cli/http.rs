//! `consume --http`.

mod batches;
mod config;
mod cut_off;
mod defaults;
mod handovers;
mod open_files;
mod options;
mod outside;
mod released;
mod requests;
mod responses;
mod server;
mod sidecar;

use std::fs::File;
use std::io::{self, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};

#[cfg(any(feature = "kafka", feature = "postgres"))]
pub(crate) use self::defaults::check_default_policy;
#[cfg(any(feature = "kafka", feature = "postgres"))]
pub(crate) use self::outside::check_actions_from_outside;
use self::server::Server;
use crate::support::{Ended, Folder, wait_until};

fn consume(server: &Server, options: &str) -> String {
    format!("consume log --subscription s --http {} {options}", server.url()).trim_end().to_owned()
}

fn to_end(folder: &Folder, server: &Server, options: &str) -> Ended {
    folder.run(&consume(server, &format!("--until-end {options}")))
}

fn parked_keys(folder: &Folder) -> Vec<String> {
    let listed = folder.run("parked list --log parked --json");
    let mut keys = if listed.out.is_empty() { Vec::new() } else { listed.column("key") };
    keys.sort();
    keys
}

/// A consumer whose messages can be read while it runs. Killed when it is dropped.
struct Sidecar<'a> {
    folder: &'a Folder,
    child: Child,
    errors: String,
}

impl<'a> Sidecar<'a> {
    fn start(folder: &'a Folder, words: &str) -> Self {
        let errors = format!("stderr-{}", fastrand::u64(..));
        let file = File::create(folder.path(&errors)).unwrap();
        let child = folder.command(words).stdout(Stdio::null()).stderr(file).spawn().unwrap();
        Self { folder, child, errors }
    }

    fn messages(&self) -> String {
        self.folder.read(&self.errors)
    }

    /// The rest of the first line that contains `text`.
    #[track_caller]
    fn wait_for(&self, text: &str) -> String {
        let find = || Some(self.messages().split_once(text)?.1.split_once('\n')?.0.to_owned());
        wait_until(|| find().is_some());
        find().unwrap()
    }

    /// Needs `--admin`. Sends the token "secret".
    fn get(&self, path: &str) -> String {
        let mut stream =
            TcpStream::connect(self.wait_for("admin: http://").replace('/', "")).unwrap();
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer secret\r\nConnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();
        io::read_to_string(stream).unwrap()
    }

    fn is(&self, probe: &str) -> bool {
        self.get(&format!("/health/{probe}")).starts_with("HTTP/1.1 200")
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
    }

    fn wait(mut self) -> Ended {
        Ended { code: self.child.wait().unwrap().code(), out: String::new(), err: self.messages() }
    }

    #[track_caller]
    fn stop(self) {
        self.terminate();
        self.wait().ok();
    }
}

impl Drop for Sidecar<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            println!("{}", self.messages());
        }
    }
}
