//! The ways in which the tests install Istio and mesh-tracer. The same calls must get the same verdicts in each.

use anyhow::{Context, Result};
use tracer_harness::istio_files::{GATEWAY_API_FOLDER, istio_folder};
use tracer_harness::shell;

use crate::mesh::{Installation, IstioMesh};

const INSTALL: [&str; 4] = ["install", "--skip-confirmation", "--filename", "istio.yaml"];

/// Installs DNS, Istio, mesh-tracer and, unless `is_bare`, the workloads. Prints a line for each step.
pub(crate) fn install(mesh: &IstioMesh<'_>, is_bare: bool) -> Result<()> {
    let is_bare = is_bare || mesh.installation == Installation::Ambient;
    run_step("a DNS server", || mesh.kubectl.apply_file("dns.yaml"))?;
    run_step("the Gateway API", || {
        let definitions = istio_folder(mesh.workspace).join(GATEWAY_API_FOLDER).display().to_string();
        mesh.kubectl.run(&["apply", "--server-side", "-f", &definitions]).map(drop)
    })?;
    match mesh.installation {
        Installation::Plain | Installation::Ambient => install_plain(mesh, is_bare)?,
        Installation::Custom => install_custom(mesh)?,
    }
    run_step("a replacement for Istio's ALPN filter, which the standard Envoy lacks", || {
        mesh.kubectl.apply_file("alpn.yaml")
    })?;
    if !is_bare {
        run_step("workloads and their policies", || mesh.kubectl.apply_file("workloads.yaml"))?;
    }
    run_step("every pod is ready", || mesh.wait_until_ready())
}

fn install_plain(mesh: &IstioMesh<'_>, is_bare: bool) -> Result<()> {
    if mesh.installation == Installation::Ambient {
        run_step("Istio in ambient mode", || mesh.istioctl(&[&INSTALL[..], &["--filename", "ambient.yaml"]].concat()))?;
        run_step("HBONE for the standard Envoy", || mesh.kubectl.apply_file("hbone.yaml"))?;
    } else {
        run_step("Istio", || mesh.istioctl(&INSTALL))?;
    }
    if !is_bare {
        run_step("a second revision of Istio, which forbids unknown destinations", || {
            let settings = ["--set=revision=canary", "--set=meshConfig.outboundTrafficPolicy.mode=REGISTRY_ONLY"];
            mesh.istioctl(&[&INSTALL[..], &settings].concat())
        })?;
    }
    let local = mesh.workspace.root().join("manifests/overlays/local");
    let local = local.to_str().context("the path of the checkout is not UTF-8")?;
    run_step("mesh-tracer", || {
        mesh.kubectl.run(&["apply", "-k", local])?;
        // The base manifests may read only the ConfigMap of the default revision.
        mesh.kubectl.apply_text(&shell::read_output(mesh.client()?.args(["rbac", "--revisions=default,canary"]))?)
    })
}

/// mesh-tracer gets no flag about Istio, and already runs when the second revision is installed.
fn install_custom(mesh: &IstioMesh<'_>) -> Result<()> {
    let install = [&INSTALL[..], &["--filename", "custom.yaml"]].concat();
    run_step("Istio's default profile as the revision 1-32, with the tag `stable`", || {
        mesh.istioctl(&install)?;
        mesh.istioctl(&["tag", "set", "stable", "--revision=1-32", "--istioNamespace", mesh.installation.namespace()])?;
        mesh.kubectl.apply_file("custom-objects.yaml")
    })?;
    run_step("the output of `mesh-tracer install`", || {
        let image = concat!("--image=localhost/mesh-tracer:", env!("CARGO_PKG_VERSION"));
        mesh.kubectl.apply_text(&shell::read_output(mesh.client()?.args(["install", image]))?)?;
        mesh.wait_until_ready()
    })?;
    run_step("a second revision of Istio, whose shared ConfigMap forbids unknown destinations", || {
        let settings = [
            "--set=revision=canary",
            "--set=components.ingressGateways[0].name=istio-ingressgateway",
            "--set=components.ingressGateways[0].enabled=false",
            "--set=values.pilot.env.SHARED_MESH_CONFIG=shared-canary",
        ];
        mesh.istioctl(&[&install[..], &settings].concat())
    })
}

fn run_step(what: &str, run: impl FnOnce() -> Result<()>) -> Result<()> {
    let elapsed = shell::start_stopwatch();
    run().with_context(|| format!("this step of the installation failed: {what}"))?;
    eprintln!("  {what} ({:.1} s)", elapsed());
    Ok(())
}
