//! Builds Istio's programs, the lab's programs `app` and `dns`, and their images for the lab's cluster. Istio's
//! programs are compiled from the unmodified Go module of Istio.
//!
//! The image of the sidecars contains the standard Envoy instead of Istio's own build of Envoy. The standard Envoy
//! lacks a few of Istio's filters, so `istio.yaml` and `hbone.yaml` in `testing/lab/istio` turn these filters off.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tracer_harness::istio_files::{GATEWAY_API_FOLDER, istio_folder, source_folder};

use super::image_files::{build_image, copy_iptables, copy_libraries, install_file};
use super::prebuilt::ENVOY_VERSION;
use super::{InstallStamp, move_into_place, remove_leftover};
use crate::shell;
use crate::workspace::Workspace;

const MODULE: &str = "istio.io/istio";
/// A module that Istio's module depends on. It contains the definitions of the Gateway API's resources.
const GATEWAY_API_MODULE: &str = "sigs.k8s.io/gateway-api";
/// The tag of the images `pilot` and `proxyv2`, as in `istio.yaml`. The tag is only a name: `testing/lab/istio/go.mod`
/// selects the version of Istio.
const ISTIO_TAG: &str = "1.32.0";
const IMAGES: [&str; 4] = ["app", "dns", "pilot", "proxyv2"];
const CNI_IMAGE: &str = "install-cni";
const GO_PROGRAMS: [&str; 7] = ["app", "dns", "install-cni", "istio-cni", "istioctl", "pilot-agent", "pilot-discovery"];

/// How a user gets the program of ztunnel, which no package registry has.
pub(crate) const ZTUNNEL_HELP: &str = "copy it out of Istio's image: \
    docker cp \"$(docker create istio/ztunnel:1.30.3)\":/usr/local/bin/ztunnel ztunnel";

/// Returns the archives of the images that every node needs for Istio and the workloads.
pub(crate) fn image_archives(workspace: &Workspace) -> Vec<PathBuf> {
    IMAGES.iter().map(|name| istio_folder(workspace).join(format!("{name}.tar"))).collect()
}

/// Packs the program of ztunnel. Returns the archives of the further images that ambient mode needs.
pub(crate) fn pack_ambient_images(workspace: &Workspace, ztunnel: &Path) -> Result<[PathBuf; 2]> {
    let folder = workspace.target_folder()?.join("image");
    remove_leftover(&folder.join("root"))?;
    let program = "usr/local/bin/ztunnel";
    build_image(&folder, &format!("ztunnel:{ISTIO_TAG}"), 0, &format!("/{program}"), |root| {
        install_file(ztunnel, root, program)?;
        fs::set_permissions(root.join(program), fs::Permissions::from_mode(0o755))?;
        copy_libraries(root, &root.join(program))
    })?;
    Ok([folder.join("ztunnel.tar"), istio_folder(workspace).join(format!("{CNI_IMAGE}.tar"))])
}

pub(super) fn missing(workspace: &Workspace) -> Option<String> {
    let folder = istio_folder(workspace);
    let images = || IMAGES.iter().chain([&CNI_IMAGE]).all(|name| folder.join(format!("{name}.tar")).is_file());
    let is_installed =
        stamp(workspace).is_ok_and(|stamp| stamp.is_current()) && images() && folder.join(GATEWAY_API_FOLDER).is_dir();
    (!is_installed)
        .then(|| "Istio, built from its Go module, and its images: 10 to 25 minutes the first time".to_owned())
}

pub(super) fn install(workspace: &Workspace) -> Result<()> {
    let module = download_module(&source_folder(workspace), MODULE)?;
    let build_folder = workspace.tools().join("build/istio");
    remove_leftover(&build_folder)?;
    let bin = build_folder.join("bin");
    fs::create_dir_all(&bin).with_context(|| format!("cannot create {}", bin.display()))?;
    // For `go build`, the argument `tool` means all programs that go.mod lists as tools.
    // Without the tag, Istio's version of x/net leaves HTTP/2 to Go 1.27, but does not turn it on for client-go.
    shell::run(go_build(&source_folder(workspace), &bin).args(["-tags=http2legacy", "tool", "./app", "./dns"]))?;
    if let Some(program) = GO_PROGRAMS.iter().find(|program| !bin.join(program).is_file()) {
        bail!("go built no {program}");
    }
    build_image(&build_folder, "app:1", 2000, "/app", |root| install_file(&bin.join("app"), root, "app"))?;
    build_image(&build_folder, "dns:1", 0, "/dns", |root| install_file(&bin.join("dns"), root, "dns"))?;
    build_image(&build_folder, &format!("pilot:{ISTIO_TAG}"), 1337, "/pilot-discovery", |root| {
        install_file(&bin.join("pilot-discovery"), root, "pilot-discovery")
    })?;
    let definitions = download_module(&source_folder(workspace), GATEWAY_API_MODULE)?.join("config/crd/standard");
    shell::read_output(Command::new("cp").arg("-r").arg(definitions).arg(build_folder.join(GATEWAY_API_FOLDER)))?;
    let envoy = workspace.tools().join("envoy/envoy/_bin/envoy");
    build_image(&build_folder, &format!("proxyv2:{ISTIO_TAG}"), 0, "/usr/local/bin/pilot-agent", |root| {
        install_file(&bin.join("pilot-agent"), root, "usr/local/bin/pilot-agent")?;
        install_file(&envoy, root, "usr/local/bin/envoy")?;
        write_bootstrap(&module, root)?;
        copy_libraries(root, &envoy)?;
        copy_iptables(root)
    })?;
    build_image(&build_folder, &format!("{CNI_IMAGE}:{ISTIO_TAG}"), 0, "/usr/local/bin/install-cni", |root| {
        install_file(&bin.join("install-cni"), root, "usr/local/bin/install-cni")?;
        install_file(&bin.join("istio-cni"), root, "opt/cni/bin/istio-cni")?;
        copy_iptables(root)
    })?;
    move_into_place(&build_folder, &istio_folder(workspace))?;
    stamp(workspace)?.write()
}

/// Downloads a dependency of the Go module in `source`, and returns its folder.
///
/// Go requires version tags with the prefix `v`, which Istio's release tags lack. So `go.mod` pins Istio to a commit
/// instead of a release. The download fails if this commit becomes unavailable.
pub(super) fn download_module(source: &Path, name: &str) -> Result<PathBuf> {
    let output =
        go_command(source).args(["mod", "download", "-json", name]).output().context("Go is not in the PATH")?;
    let module: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let Some(folder) = module["Dir"].as_str() else {
        let reason = module["Error"].as_str().map_or_else(|| String::from_utf8_lossy(&output.stderr), Into::into);
        bail!(
            "cannot download the Go module {name}: {}; only tasks with a real Istio or Cilium need it",
            reason.trim()
        );
    };
    Ok(PathBuf::from(folder))
}

/// Adds Istio's template of Envoy's bootstrap, without the extension that looks up the labels of peers for metrics.
/// The standard Envoy lacks it, and no setting turns it off for a waypoint.
fn write_bootstrap(module: &Path, root: &Path) -> Result<()> {
    let template = fs::read_to_string(module.join("tools/packaging/common/envoy_bootstrap.json"))?;
    let folder = root.join("var/lib/istio/envoy");
    fs::create_dir_all(&folder)?;
    fs::write(folder.join("envoy_bootstrap_tmpl.json"), template.replace("if .metadata_discovery", "if false"))
        .context("cannot write the template of Envoy's bootstrap")
}

/// Returns a `go` command for the module in `folder`. The command ignores the user's Go workspace.
fn go_command(folder: &Path) -> Command {
    let mut command = Command::new("go");
    command.current_dir(folder).env("GOWORK", "off").env("CGO_ENABLED", "0");
    command
}

/// Returns a command that compiles statically linked programs from the Go module in `folder` and writes them to `bin`.
/// The caller adds the packages to compile.
pub(super) fn go_build(folder: &Path, bin: &Path) -> Command {
    let mut command = go_command(folder);
    command.args(["build", "-trimpath", "-buildvcs=false", "-gcflags=all=-dwarf=false", "-ldflags=-s -w", "-o"]);
    command.arg(bin);
    command
}

fn stamp(workspace: &Workspace) -> Result<InstallStamp> {
    let read = |file: &str| {
        let file = source_folder(workspace).join(file);
        fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))
    };
    let sources = ["go.mod", "app/main.go", "dns/main.go"].map(read).into_iter().collect::<Result<String>>()?;
    // The image of the sidecars contains Envoy, so it must be built again for another version of Envoy.
    Ok(InstallStamp::new(workspace, "istio", format!("{sources}Envoy {ENVOY_VERSION}\n")))
}
