//! Ends process groups: SIGTERM, and SIGKILL after a grace period.

#[cfg(not(unix))]
pub(crate) use self::other::{kill, terminate};
#[cfg(unix)]
pub(crate) use self::unix::{kill, terminate};

/// A process group, by the process id of its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group(pub(super) u32);

#[cfg(unix)]
mod unix {
    use std::time::{Duration, Instant};
    use std::{fs, thread};

    use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

    use super::Group;

    const GRACE: Duration = Duration::from_secs(5);
    /// Only a parent can wait for a process, so the groups are polled.
    const POLL_EVERY: Duration = Duration::from_millis(10);

    /// Also ends the groups that their descendants lead. Blocks until all have exited or been killed.
    pub(crate) fn terminate(groups: &[Group]) {
        let (mut left, deadline) = (with_subgroups(groups), Instant::now() + GRACE);
        // A command that has tried to read the terminal is stopped.
        left.iter().for_each(|group| group.signal(&[Signal::TERM, Signal::CONT]));
        while !left.is_empty() && Instant::now() < deadline {
            thread::sleep(POLL_EVERY);
            left.retain(|group| group.exists());
        }
        kill(&left);
    }

    /// Like [`terminate`], without a grace period.
    pub(crate) fn kill(groups: &[Group]) {
        with_subgroups(groups).iter().for_each(|group| group.signal(&[Signal::KILL]));
    }

    /// Programs such as `timeout` start a group of their own. They are found where `/proc` lists children.
    fn with_subgroups(groups: &[Group]) -> Vec<Group> {
        // Parents stay before their children: a shell that outlives its child runs its next command.
        let (mut found, mut processes) = (Vec::new(), Vec::from_iter(groups.iter().rev().copied()));
        while let Some(process) = processes.pop() {
            if process.exists() && !found.contains(&process) {
                found.push(process);
            }
            let threads = fs::read_dir(format!("/proc/{}/task", process.0)).into_iter().flatten();
            for list in
                threads.flatten().flat_map(|it| fs::read_to_string(it.path().join("children")))
            {
                processes.extend(list.split_whitespace().flat_map(str::parse).map(Group));
            }
        }
        found
    }

    impl Group {
        pub(crate) fn exists(self) -> bool {
            self.leader().is_some_and(|leader| test_kill_process_group(leader).is_ok())
        }

        fn signal(self, signals: &[Signal]) {
            for signal in signals {
                // The group may have exited already.
                let _ = self.leader().map(|leader| kill_process_group(leader, *signal));
            }
        }

        fn leader(self) -> Option<Pid> {
            Pid::from_raw(i32::try_from(self.0).ok()?)
        }
    }
}

/// Without process groups, commands get the console's Ctrl-C themselves.
#[cfg(not(unix))]
mod other {
    use super::Group;

    pub(crate) const fn terminate(_: &[Group]) {}

    pub(crate) const fn kill(_: &[Group]) {}

    impl Group {
        pub(crate) const fn exists(self) -> bool {
            false
        }
    }
}
