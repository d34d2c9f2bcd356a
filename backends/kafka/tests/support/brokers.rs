//! Brokers that no other test uses, to be stopped and started again.

use std::path::PathBuf;
use std::process::{Command, Output};

/// They end with it.
pub(crate) struct Brokers {
    state: PathBuf,
    /// Where they are.
    pub(crate) servers: String,
}

impl Brokers {
    /// Starts them with `scripts/kafka`. Tests that call this are `#[ignore]`d.
    pub(crate) fn start(count: u32) -> Self {
        Self::start_with(&["start", "--brokers", &count.to_string()])
    }

    /// Starts one broker with this `NAME=VALUE` in its properties.
    pub(crate) fn with_property(property: &str) -> Self {
        Self::start_with(&["start", "--set", property])
    }

    fn start_with(arguments: &[&str]) -> Self {
        let state = std::env::temp_dir().join(super::topic_name("procession-brokers"));
        let mut brokers = Self { state, servers: String::new() };
        let output = brokers.script(arguments).unwrap();
        assert!(output.status.success(), "{output:?}");
        let variables = String::from_utf8(output.stdout).unwrap();
        let servers = variables.lines().find_map(|line| line.split_once("PROCESSION_KAFKA="));
        brokers.servers = servers.expect("it prints where they are").1.to_owned();
        brokers
    }

    /// What an operator does: `restart`, `halt`, `crash`, `pause` or `resume`, to all of them or to one `--node`.
    #[track_caller]
    pub(crate) fn operate(&self, arguments: &[&str]) {
        let output = self.script(arguments).unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// The folder of Kafka's jars.
    pub(crate) fn libs(&self) -> String {
        String::from_utf8(self.script(&["libs"]).unwrap().stdout).unwrap().trim().to_owned()
    }

    fn script(&self, arguments: &[&str]) -> Option<Output> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/kafka");
        Command::new(script).args(arguments).arg("--state").arg(&self.state).output().ok()
    }
}

impl Drop for Brokers {
    fn drop(&mut self) {
        self.script(&["stop"]);
    }
}
