//! Tests that a run of the lab leaves nothing behind. If `tracer-lab` is killed with SIGKILL, the run's processes must
//! still end, and `tracer-lab clean` must remove the rest.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use tracer_lab::{Mesh, MeshOptions};

use crate::{mesh_options, start_mesh};

#[test]
fn a_dropped_mesh_leaves_nothing() {
    let mesh = start_mesh("basic");
    let run = mesh.run().to_owned();
    let remains = find_remains(&run);
    assert_eq!(remains.namespaces.len(), 10, "nine pods and the node: {remains:?}");
    // The proxies and the applications of the mesh.
    assert!(remains.processes.len() >= 14, "{remains:?}");
    drop(mesh);
    assert_eq!(find_remains(&run), Remains::default());
}

#[test]
fn a_panic_leaves_nothing() {
    let mesh = start_mesh("basic");
    let run = mesh.run().to_owned();
    let panicked = catch_unwind(AssertUnwindSafe(move || {
        let _mesh = mesh;
        panic!("a test that fails");
    }));
    assert!(panicked.is_err());
    assert_eq!(find_remains(&run), Remains::default());
}

#[test]
fn a_proxy_that_does_not_start_is_reported() {
    let refused = Mesh::up("basic", &MeshOptions { envoy: Some("/bin/false".into()), ..mesh_options() });
    let error = format!("{:#}", refused.err().expect("/bin/false is no proxy"));
    assert!(error.contains("the proxy of ") && error.contains("has ended: exit status: 1"), "{error}");
}

#[test]
fn ctrl_c_leaves_nothing() {
    let mut lab = start_lab();
    let run = wait_until_up(&mut lab);
    assert_eq!(find_remains(&run).namespaces.len(), 10);
    kill_process(pid_of(&lab), Signal::INT).unwrap();
    assert_eq!(lab.wait().unwrap().signal(), Some(Signal::INT.as_raw()));
    assert_eq!(find_remains(&run), Remains::default());
}

#[test]
fn ctrl_c_during_network_setup_leaves_nothing() {
    interrupt_when(|remains| !remains.namespaces.is_empty());
}

#[test]
fn ctrl_c_during_proxy_start_leaves_nothing() {
    interrupt_when(|remains| remains.processes.len() >= 5);
}

fn interrupt_when(is_far_enough: impl Fn(&Remains) -> bool) {
    let mut lab = start_lab();
    let runs = format!("mt{:x}-", lab.id());
    while !is_far_enough(&find_remains(&runs)) {
        assert_eq!(lab.try_wait().unwrap(), None, "tracer-lab ended before it could be interrupted");
    }
    kill_process(pid_of(&lab), Signal::INT).unwrap();
    // On SIGINT, one thread of `tracer-lab` kills the proxies. The main thread, which is still starting the mesh, may
    // then conclude that the proxies failed to start. Even so, `tracer-lab` must end by SIGINT, and not with an error
    // code.
    assert_eq!(lab.wait().unwrap().signal(), Some(Signal::INT.as_raw()));
    assert_eq!(find_remains(&runs), Remains::default());
}

#[test]
fn clean_removes_only_the_remains_of_killed_runs() {
    let running = start_mesh("basic");
    let before = find_remains(running.run());
    let mut lab = start_lab();
    let run = wait_until_up(&mut lab);
    assert_eq!(find_remains(&run).namespaces.len(), 10);
    kill_process(pid_of(&lab), Signal::KILL).unwrap();
    lab.wait().unwrap();

    let output = Command::new(env!("CARGO_BIN_EXE_tracer-lab")).arg("clean").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(find_remains(&run), Remains::default());
    assert_eq!(find_remains(running.run()), before);
}

#[test]
fn processes_of_a_killed_run_end() {
    let mut lab = start_lab();
    let run = wait_until_up(&mut lab);
    let processes = find_remains(&run).processes;
    assert!(processes.len() >= 14, "{processes:?}");
    let pidfds: Vec<_> = processes.iter().map(|process| open_pidfd(process)).collect();
    kill_process(pid_of(&lab), Signal::KILL).unwrap();
    lab.wait().unwrap();
    for (process, pidfd) in processes.iter().zip(&pidfds) {
        let mut ended = [PollFd::new(pidfd, PollFlags::IN)];
        let timeout = Timespec { tv_sec: 120, tv_nsec: 0 };
        assert_eq!(poll(&mut ended, Some(&timeout)), Ok(1), "process {process} lives on");
    }
    tracer_lab::remove_dead_runs().unwrap();
}

#[test]
fn names_the_package_of_a_missing_program() {
    let lab = Command::new(env!("CARGO_BIN_EXE_tracer-lab")).args(["run", "basic"]).env("PATH", "/nowhere").output();
    let lab = lab.unwrap();
    let error = String::from_utf8(lab.stderr).unwrap();
    assert!(error.contains("cannot find the program ip; install Debian's package iproute2"), "{error}");
    assert_eq!(lab.status.code(), Some(3));
}

fn start_lab() -> Child {
    let mut lab = Command::new(env!("CARGO_BIN_EXE_tracer-lab"));
    lab.args(["up", "basic"]).stdout(Stdio::piped()).stderr(Stdio::null());
    lab.spawn().unwrap()
}

/// Returns the name of the run, which `tracer-lab up` prints when everything is ready.
fn wait_until_up(lab: &mut Child) -> String {
    let mut name = String::new();
    BufReader::new(lab.stdout.as_mut().unwrap()).read_line(&mut name).unwrap();
    assert!(name.starts_with("mt"), "tracer-lab did not print the name of a run: {name:?}");
    name.trim().to_owned()
}

/// Returns a descriptor that becomes readable when the process ends.
fn open_pidfd(process: &str) -> OwnedFd {
    pidfd_open(Pid::from_raw(process.parse().unwrap()).unwrap(), PidfdFlags::empty()).unwrap()
}

fn pid_of(lab: &Child) -> Pid {
    Pid::from_child(lab)
}

/// The parts of a run that still exist on this machine.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Remains {
    pub(crate) namespaces: Vec<String>,
    pub(crate) processes: Vec<String>,
    pub(crate) cgroups: Vec<String>,
    pub(crate) folders: Vec<String>,
    pub(crate) links: Vec<String>,
}

/// Finds everything that belongs to `run`. This parameter is either the name of one run, such as `mtab-1`, or a prefix
/// such as `mtab-`, which matches all runs of the process with the id 0xab.
pub(crate) fn find_remains(run: &str) -> Remains {
    let processes = list_folder("/proc").into_iter().filter(|pid| {
        let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        // Zombies count as ended. After `tracer-lab` is killed, its children get a new parent, which may reap them
        // late.
        let is_dead = read("stat").rsplit(") ").next().is_none_or(|state| state.starts_with(['Z', 'X']));
        let is_in_run = |line: &str| line.strip_prefix("0::/").is_some_and(|path| belongs_to_run(path, run));
        !is_dead && read("cgroup").lines().any(is_in_run)
    });
    let links = Command::new("ip").args(["-brief", "link"]).output().unwrap().stdout;
    let names_run = |line: &&str| line.match_indices(run).any(|(start, _)| belongs_to_run(&line[start..], run));
    Remains {
        namespaces: names_starting_with(run, "/run/netns"),
        processes: processes.collect(),
        cgroups: names_starting_with(run, cgroup2_mount()),
        folders: names_starting_with(run, "/run/tracer-lab"),
        links: String::from_utf8(links).unwrap().lines().filter(names_run).map(str::to_owned).collect(),
    }
}

/// Returns whether `name` starts with `run`. A run's number must match in full: `mtab-10` does not belong to `mtab-1`.
fn belongs_to_run(name: &str, run: &str) -> bool {
    name.strip_prefix(run).is_some_and(|rest| run.ends_with('-') || !rest.starts_with(|c: char| c.is_ascii_digit()))
}

fn names_starting_with(run: &str, folder: impl AsRef<Path>) -> Vec<String> {
    list_folder(folder).into_iter().filter(|name| belongs_to_run(name, run)).collect()
}

fn list_folder(folder: impl AsRef<Path>) -> Vec<String> {
    let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
    entries.filter_map(|entry| Some(entry.ok()?.file_name().to_string_lossy().into_owned())).collect()
}

fn cgroup2_mount() -> String {
    let mounts = fs::read_to_string("/proc/mounts").unwrap();
    let mount = mounts.lines().find(|line| line.split(' ').nth(2) == Some("cgroup2")).expect("a mounted cgroup2");
    mount.split(' ').nth(1).unwrap().to_owned()
}
