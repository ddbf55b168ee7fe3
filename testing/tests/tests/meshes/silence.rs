//! Clients that wait in vain for a greeting on the port of a database, and give up.

use crate::mesh_run::{CALL_INTERVAL, MeshRun};
use crate::{check_calls, find_call};
use tracer_lab::{Call, Mesh, MeshOptions};

#[test]
fn a_client_that_gives_up_has_stalled_on_any_port() {
    check_stalls("basic");
}

#[test]
#[ignore = "full: 10 s"]
fn a_client_that_gives_up_has_stalled_under_strict() {
    check_stalls("strict");
}

/// A Service declares port 3306 only for the pod 10.244.1.50, and none declares 6379.
fn check_stalls(name: &str) {
    let choose = |mesh: &Mesh| {
        let call = |id, to: &str| {
            let mut call: Call = find_call(mesh.calls(), id);
            (call.id, call.request.to) = (format!("{id} to {to}"), mesh.translate(to).parse().expect("an address"));
            call
        };
        let undeclared = ["10.244.1.50:6379", "10.244.1.20:6379", "10.244.1.20:3306"].into_iter();
        let with_sidecar = undeclared.clone().map(|to| call("sf-undeclared", to));
        with_sidecar.chain(undeclared.chain(["10.244.1.50:3306"]).map(|to| call("n-sf-tcp", to))).collect()
    };
    let title = format!("{name}-silence");
    check_calls(&title, &MeshRun::with(name, &title, &MeshOptions::default(), CALL_INTERVAL, choose));
}
