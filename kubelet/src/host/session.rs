//! Kills a command with everything that it started: the processes of its session, and their
//! descendants. runc and crun start each exec in a new session. This code blocks.
//!
//! A process is identified by its PID and start time, and signaled through a descriptor. So a
//! signal cannot reach another process that has reused the PID.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

/// How long a process gets to stop, to exit or to reap. It may be waiting for its CPU quota.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// After this long, or this many rounds, the remaining processes are killed together.
const REAP_TIMEOUT: Duration = Duration::from_secs(6);
const MAX_REAP_ROUNDS: usize = 32;
/// Limits the search if processes fork faster than they are stopped.
const MAX_SCANS: usize = 16;
/// A parent is stopped again within microseconds of reaping, before it starts another program.
const SPIN_TIME: Duration = Duration::from_millis(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// One reading of `/proc/PID/stat`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    pub pid: i32,
    pub parent: i32,
    session: i32,
    start_ticks: u64,
    state: char,
    threads: u32,
}

impl Process {
    pub fn read(pid: i32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        Self::parse(pid, &String::from_utf8_lossy(&stat))
    }

    fn parse(pid: i32, stat: &str) -> Option<Self> {
        // The name may contain spaces and parentheses.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        Some(Self {
            pid,
            state: fields.first()?.chars().next()?,
            parent: fields.get(1)?.parse().ok()?,
            session: fields.get(3)?.parse().ok()?,
            threads: fields.get(17)?.parse().ok()?,
            start_ticks: fields.get(19)?.parse().ok()?,
        })
    }

    /// `None` once the process has been reaped.
    fn reread(&self) -> Option<Self> {
        Self::read(self.pid).filter(|now| now.start_ticks == self.start_ticks)
    }

    /// The state is that of the first thread, which may exit before the others.
    fn is_zombie(&self) -> bool {
        matches!(self.state, 'Z' | 'X') && self.threads <= 1
    }

    fn is_running(&self) -> bool {
        !matches!(self.state, 'T' | 't' | 'Z' | 'X')
    }

    fn open(&self) -> Option<Handle> {
        let dir = File::open(format!("/proc/{}", self.pid)).ok()?;
        self.reread().map(|_| Handle(dir))
    }

    fn signal(&self, signal: Signal) {
        if let Some(handle) = self.open() {
            handle.signal(signal);
        }
    }
}

/// The directory of a process in `/proc`, which never refers to a later process.
struct Handle(File);

impl Handle {
    fn signal(&self, signal: Signal) {
        let no_info = std::ptr::null::<libc::siginfo_t>();
        let fd = self.0.as_raw_fd();
        // SAFETY: the descriptor is open, and the only pointer is null.
        unsafe { libc::syscall(libc::SYS_pidfd_send_signal, fd, signal as i32, no_info, 0) };
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// No process sees another one end, so a script does not go on to its next command. Children
    /// stay as zombies if the container's first process does not reap orphans.
    Together,
    /// Each parent runs until it has reaped its children. A script may begin its next command.
    ChildrenFirst,
}

/// Does nothing if `command` no longer exists. Its session is included unless one of the
/// `bystanders` is in it. The command need not lead its session: under crun, the leader has exited.
pub fn kill(command: Process, bystanders: &[Process], order: Order) {
    let is_shared = bystanders.iter().any(|other| other.session == command.session);
    let id = if is_shared { None } else { Some(command.session) };
    let mut session = Session { id, members: vec![command], others: HashSet::new() };
    session.stop();
    if order == Order::ChildrenFirst {
        let started = Instant::now();
        for _ in 0..MAX_REAP_ROUNDS {
            if started.elapsed() > REAP_TIMEOUT || !session.reap_youngest() {
                break;
            }
            session.stop();
        }
    }
    // Children come first: when a parent dies, the kernel may resume its stopped children.
    for member in session.members.iter().rev() {
        member.signal(Signal::SIGKILL);
    }
}

struct Session {
    /// `None` if only descendants are members.
    id: Option<i32>,
    /// Each parent comes before its children.
    members: Vec<Process>,
    /// PIDs that need not be read again, because no process can join a session.
    others: HashSet<i32>,
}

impl Session {
    /// Finds and stops all members. Stopped processes start no others, and keep their children.
    fn stop(&mut self) {
        let mut signaled = HashSet::new();
        for _ in 0..MAX_SCANS {
            self.scan();
            let new: Vec<&Process> =
                self.members.iter().filter(|member| signaled.insert(member.pid)).collect();
            if new.is_empty() {
                return;
            }
            for member in &new {
                member.signal(Signal::SIGSTOP);
            }
            // A fork that has begun completes before its caller stops.
            wait_until(|| !new.iter().filter_map(|one| one.reread()).any(|now| now.is_running()));
        }
    }

    fn scan(&mut self) {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let found: Vec<Process> =
            pids.filter(|pid| !self.others.contains(pid)).filter_map(Process::read).collect();
        // The members that exist after the scan had their PIDs throughout it.
        let known: Vec<Process> = self.members.iter().filter_map(Process::reread).collect();
        self.members = members(self.id, known, &found);
        let pids: HashSet<i32> = self.members.iter().map(|member| member.pid).collect();
        self.others.extend(found.iter().map(|one| one.pid).filter(|pid| !pids.contains(pid)));
    }

    /// Kills the members without children, and lets their parents reap them. Returns false if no
    /// member has children.
    fn reap_youngest(&self) -> bool {
        let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
        for member in &self.members {
            children.entry(member.parent).or_default().push(*member);
        }
        let is_childless = |process: &Process| !children.contains_key(&process.pid);
        let family = |parent: &Process| Some((*parent, children.get(&parent.pid)?));
        let mut families = self.members.iter().filter_map(family);
        let Some((parent, youngest)) = families.find(|(_, all)| all.iter().all(is_childless))
        else {
            return false;
        };
        for child in youngest {
            child.signal(Signal::SIGKILL);
        }
        wait_until(|| youngest.iter().filter_map(Process::reread).all(|now| now.is_zombie()));
        let Some(handle) = parent.open() else { return true };
        let is_reaped =
            |child: &Process| nix::sys::signal::kill(Pid::from_raw(child.pid), None).is_err();
        handle.signal(Signal::SIGCONT);
        let has_reaped = wait_until(|| youngest.iter().all(is_reaped));
        handle.signal(if has_reaped { Signal::SIGSTOP } else { Signal::SIGKILL });
        true
    }
}

/// Adds to the `known` members the others of their session, and all descendants.
fn members(session: Option<i32>, mut known: Vec<Process>, found: &[Process]) -> Vec<Process> {
    // Once a session is empty, another one can get its ID.
    let session_exists = known.iter().any(|member| Some(member.session) == session);
    let mut pids: HashSet<i32> = known.iter().map(|member| member.pid).collect();
    loop {
        let count = known.len();
        for process in found {
            let is_in_session = session_exists && Some(process.session) == session;
            if (is_in_session || pids.contains(&process.parent)) && pids.insert(process.pid) {
                known.push(*process);
            }
        }
        if known.len() == count {
            known.sort_by_key(|member| member.start_ticks);
            return known;
        }
    }
}

/// Returns false after the timeout.
fn wait_until(condition: impl Fn() -> bool) -> bool {
    let started = Instant::now();
    while !condition() {
        if started.elapsed() > STEP_TIMEOUT {
            return false;
        }
        if started.elapsed() > SPIN_TIME {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: i32, parent: i32, session: i32) -> Process {
        Process { pid, parent, session, start_ticks: pid as u64, state: 'S', threads: 1 }
    }

    fn member_pids(known: Process, found: &[Process]) -> Vec<i32> {
        members(Some(20), vec![known], found).iter().map(|member| member.pid).collect()
    }

    #[test]
    fn a_name_cannot_imitate_other_fields() {
        let stat = "21 (a) Z 1 1 1 (b) S 20 20 20 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 21 0 0";
        assert_eq!(Process::parse(21, stat), Some(process(21, 20, 20)));
    }

    #[test]
    fn members_are_the_session_and_its_descendants() {
        let leader = process(20, 5, 20);
        let found = [
            // The container's first process, its child, and another exec.
            process(10, 5, 10),
            process(11, 10, 10),
            process(30, 5, 30),
            leader,
            // A child with its own session, and a grandchild.
            process(23, 21, 21),
            process(21, 20, 21),
            // An orphan, and a daemon that has detached itself.
            process(24, 10, 20),
            process(25, 10, 25),
        ];
        assert_eq!(member_pids(leader, &found), [20, 21, 23, 24]);
        let descendants = members(None, vec![leader], &found);
        assert_eq!(descendants, [leader, process(21, 20, 21), process(23, 21, 21)]);
    }

    #[test]
    fn the_orphans_of_a_command_that_does_not_lead_its_session_are_killed() {
        use std::io::{BufRead, BufReader};
        use std::process::{Command, Stdio};

        // As under crun, the session's leader starts the command and exits.
        let script = "sh -c '(sleep 120 && echo survived &); echo $$; exec sleep 120' &";
        let mut setsid = Command::new("setsid");
        setsid.args(["sh", "-c", script]).stdout(Stdio::piped());
        let mut leader = setsid.spawn().expect("starts");
        let mut lines = BufReader::new(leader.stdout.take().expect("a pipe")).lines();
        leader.wait().expect("exits");
        let pid = lines.next().expect("a line").expect("reads").parse().expect("a PID");
        let command = Process::read(pid).expect("runs");
        assert_ne!(command.session, pid);
        let own = Process::read(std::process::id() as i32).expect("this process");
        kill(command, &[own], Order::Together);
        assert!(lines.next().is_none());
    }

    #[test]
    fn a_later_session_with_the_same_id_is_left_alone() {
        let survivor = process(21, 10, 21);
        assert_eq!(member_pids(survivor, &[process(20, 1, 20), survivor]), [21]);
    }

    #[test]
    fn a_process_that_reused_the_pid_gets_no_signal() {
        let own = Process::read(std::process::id() as i32).expect("this process");
        let earlier = Process { start_ticks: own.start_ticks - 1, ..own };
        assert!(own.open().is_some());
        assert!(earlier.open().is_none());
    }
}
