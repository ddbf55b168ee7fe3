//! The harness starts the daemon as the DaemonSet does. These tests ask the kernel about the started process.

use std::fs;
use std::path::Path;

use rustix::thread::CapabilitySet;
use serde_json::Value;
use tracer_harness::processes::{Daemon, Deviation};
use tracer_system::memory_limit::list_limit_files;

use crate::pods::TestPods;

fn read_proc(daemon: &Daemon, file: &str) -> String {
    fs::read_to_string(format!("/proc/{}/{file}", daemon.pid())).unwrap()
}

fn has_host_pid(daemon: &Daemon) -> bool {
    fs::read_link(format!("/proc/{}/ns/pid", daemon.pid())).unwrap() == fs::read_link("/proc/self/ns/pid").unwrap()
}

fn list_texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().unwrap().iter().map(|item| item.as_str().unwrap())
}

#[test]
fn has_the_flags_capabilities_memory_limit_and_pid_namespace_of_the_manifest() {
    let manifest: Value = serde_saphyr::from_str(include_str!("../../../../manifests/base/daemonset.yaml")).unwrap();
    let pod = &manifest["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let (_pods, daemon) = TestPods::with_daemon(&[]);

    let command_line = read_proc(&daemon, "cmdline");
    for arg in list_texts(&container["args"]).filter(|arg| *arg != "--kube") {
        let without_place = arg.split(['/', '$']).next().unwrap();
        assert_eq!(command_line.matches(&format!("\0{without_place}")).count(), 1, "{arg} in {command_line:?}");
    }

    let added = list_texts(&container["securityContext"]["capabilities"]["add"]);
    let added: CapabilitySet = added.map(|name| CapabilitySet::from_name(name).unwrap()).collect();
    let status = read_proc(&daemon, "status");
    for set in ["CapPrm", "CapEff", "CapBnd"] {
        assert!(status.contains(&format!("{set}:\t{:016x}\n", added.bits())), "{added:?} in {status}");
    }
    assert!(status.contains("NoNewPrivs:\t1\n"), "{status}");

    let files = list_limit_files(&read_proc(&daemon, "cgroup"), &read_proc(&daemon, "mountinfo"));
    let limits = files.iter().filter_map(|file| Some((fs::read_to_string(file).ok()?.trim().parse().ok()?, file)));
    let (limit, limit_file): (u64, _) = limits.min().expect("a memory limit");
    assert_eq!(container["resources"]["limits"]["memory"], format!("{}Mi", limit >> 20));

    assert!(pod["hostPID"].is_null() && !has_host_pid(&daemon));
    assert!(status.contains(&format!("NSpid:\t{}\t1\n", daemon.pid())), "{status}");

    let process = Path::new("/proc").join(daemon.pid().to_string());
    let parts = [process, limit_file.clone(), daemon.cgroup().to_owned(), daemon.folder.clone()];
    drop(daemon);
    assert_eq!(parts.iter().find(|part| part.exists()), None);
}

#[test]
fn differs_from_the_manifest_only_with_a_reason() {
    let pods = TestPods::new();
    let refused = pods.daemon().args(&["--journal-fold", "off"]).start().err().expect("an error");
    assert!(refused.to_string().contains("the DaemonSet sets --journal-fold"), "{refused}");
    let daemon = pods.daemon().deviate(Deviation::HostPid, "that is the subject").start().unwrap();
    assert!(has_host_pid(&daemon) && daemon.log().contains("that is the subject"));
}
