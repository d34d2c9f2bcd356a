//! Runs a test of the current binary in another process.

use std::process::{Child, Command, Stdio};

/// Killed when it is dropped.
pub struct Process(pub Child);

impl Process {
    /// The command that runs the test with this path.
    pub fn command(test: &str) -> Command {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", test, "--nocapture"]);
        command
    }

    /// Starts the command with pipes as its standard input and output.
    pub fn piped(command: &mut Command) -> Self {
        Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// How the library refers to this process in errors and in its status.
    pub fn name(&self) -> String {
        format!("process {}", self.0.id())
    }

    /// Sends a signal, such as `STOP`.
    pub fn signal(&self, name: &str) {
        let script = format!("kill -{name} {}", self.0.id());
        assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
