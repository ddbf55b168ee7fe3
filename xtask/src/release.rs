//! `cargo xtask release`: builds the files of a release, publishes and signs them, and tests all steps on this machine.
//!
//! `.github/workflows/release.yml` runs the same commands. `docs/releases.md` describes the files.

mod clients;
mod executable;
mod installation;
mod plugin;
mod wine;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::architecture::Architecture;
use crate::image;
use crate::oci;
use crate::processes::{ChildProcess, command_with_death_signal};
use crate::push;
use crate::setup::client_targets::ClientTarget;
use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::Workspace;
pub(crate) use clients::test_clients;
pub(crate) use installation::test_installation;
use plugin::Platform;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Flags of cargo for a debug build that runs only briefly. The profile `dev` takes minutes to optimize these crates.
pub(crate) const UNOPTIMIZED: [&str; 2] =
    ["--config=profile.dev.package.tracer-engine.opt-level=0", "--config=profile.dev.package.tracer-istio.opt-level=0"];

/// Where a release is published.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ReleaseTarget {
    /// Set the repository on GitHub
    #[arg(long, value_name = "OWNER/NAME")]
    repository: String,
    /// Set the registry for the image and the chart [default: ghcr.io/OWNER]
    #[arg(long, value_name = "HOST/PATH")]
    registry: Option<String>,
}

impl ReleaseTarget {
    /// Returns the registry. The default is `ghcr.io/OWNER` in lower case, because image names must be lower case.
    fn registry(&self) -> String {
        let owner = || self.repository.split('/').next().unwrap_or_default();
        self.registry.clone().unwrap_or_else(|| format!("ghcr.io/{}", owner().to_lowercase()))
    }

    fn image(&self) -> String {
        format!("{}/mesh-tracer", self.registry())
    }

    fn charts(&self) -> String {
        format!("{}/charts", self.registry())
    }
}

/// The folder `target/release-files` with everything that is published.
struct ReleaseFiles {
    folder: PathBuf,
}

impl ReleaseFiles {
    fn new(workspace: &Workspace) -> Result<Self> {
        Ok(Self { folder: workspace.target_folder()?.join("release-files") })
    }

    /// Returns the folder with the image for all architectures, in OCI's format.
    fn image(&self) -> PathBuf {
        self.folder.join("image")
    }

    /// Returns the folder with the files to download.
    fn downloads(&self) -> PathBuf {
        self.folder.join("downloads")
    }

    fn chart(&self) -> PathBuf {
        self.downloads().join(format!("mesh-tracer-{VERSION}.tgz"))
    }

    fn checksums(&self) -> PathBuf {
        self.downloads().join("SHA256SUMS")
    }

    fn contents(&self, platform: Platform) -> PathBuf {
        self.downloads().join(platform.file_name("spdx.json"))
    }
}

/// Builds all files of the release. `architectures` are those for Linux; the clients are always built.
pub(crate) fn build_release(
    workspace: &Workspace,
    target: &ReleaseTarget,
    architectures: &[Architecture],
) -> Result<()> {
    setup::ensure(workspace, &Part::RELEASE)?;
    check_versions(workspace)?;
    // `mesh-tracer install` then names the published image.
    let workspace = &workspace.with_build_variable("MESH_TRACER_IMAGE_REPOSITORY", target.image());
    let files = ReleaseFiles::new(workspace)?;
    if files.folder.exists() {
        fs::remove_dir_all(&files.folder).context("cannot remove the previous release")?;
    }
    fs::create_dir_all(files.downloads()).context("cannot create the folder of the release")?;
    write(&files.folder.join("notes.md"), &release_notes(workspace)?)?;
    let mut archives = Vec::new();
    for architecture in architectures {
        archives.push(image::build_image(workspace, *architecture)?);
    }
    oci::combine_images(&archives, &files.image())?;
    let platforms = Platform::all(architectures);
    for platform in &platforms {
        let program = platform.build(workspace)?;
        platform.pack(workspace, &program, &files.downloads())?;
        list_contents(workspace, &program, &files.contents(*platform))?;
    }
    let krew = plugin::krew_manifest(&target.repository, &files.downloads(), &platforms)?;
    write(&files.downloads().join("krew.yaml"), &krew)?;
    pack_chart(workspace, target, &files)?;
    // Without the roles in Istio's namespace, the file also applies to a cluster that has no `istio-system`.
    let template = ["template", "mesh-tracer", "--set=istio.roles=false"];
    let manifest = shell::read_output(tool(workspace, "helm").args(template).arg(files.chart()))?;
    write(&files.downloads().join("mesh-tracer.yaml"), &manifest)?;
    let dashboard = read(&workspace.root().join("manifests/dashboard/mesh-tracer.json"))?;
    let runbook = format!("https://github.com/{}/blob/v{VERSION}/docs/reasons.md", target.repository);
    write(&files.downloads().join("dashboard.json"), &replace(&dashboard, RUNBOOK_PLACEHOLDER, &runbook)?)?;
    write_checksums(&files)?;
    println!("{}", files.downloads().display());
    Ok(())
}

/// The link to the runbook (`docs/reasons.md`) in `manifests/dashboard/mesh-tracer.json`. `build_release` replaces it
/// with a link to the runbook of the released version.
const RUNBOOK_PLACEHOLDER: &str = "https://github.com/OWNER/mesh-tracer/blob/main/docs/reasons.md";

/// Writes an SPDX file that lists the crates of `program`.
fn list_contents(workspace: &Workspace, program: &Path, file: &Path) -> Result<()> {
    let mut syft = tool(workspace, "syft");
    syft.env("SYFT_CHECK_FOR_APP_UPDATE", "false").args(["scan", "--quiet", "--source-name", "mesh-tracer"]);
    syft.args(["--source-version", VERSION, "--output"]).arg(format!("spdx-json={}", file.display()));
    shell::run(syft.arg(format!("file:{}", program.display())))
}

/// Packs the Helm chart. In the packed chart, `image.repository` defaults to the published image.
fn pack_chart(workspace: &Workspace, target: &ReleaseTarget, files: &ReleaseFiles) -> Result<()> {
    let chart = files.folder.join("chart");
    shell::run(Command::new("cp").arg("-r").arg(workspace.root().join("manifests/chart")).arg(&chart))?;
    let values = chart.join("values.yaml");
    let repository = format!("repository: {}\n", target.image());
    write(&values, &replace(&read(&values)?, "repository: mesh-tracer\n", &repository)?)?;
    shell::run(tool(workspace, "helm").arg("package").arg(&chart).arg("--destination").arg(files.downloads()))
}

fn write_checksums(files: &ReleaseFiles) -> Result<()> {
    let script = "sha256sum -- *";
    let sums = shell::read_output(Command::new("sh").args(["-c", script]).current_dir(files.downloads()))?;
    write(&files.checksums(), &sums)
}

/// Uploads and signs the image and the chart. Also signs `SHA256SUMS`, which lists the checksums of the downloads.
///
/// Without `key`, cosign signs with the identity of the GitHub workflow that runs xtask, and adds the signatures to a
/// public log.
pub(crate) fn publish_release(workspace: &Workspace, target: &ReleaseTarget, key: Option<&Path>) -> Result<()> {
    setup::ensure(workspace, &Part::RELEASE)?;
    let files = ReleaseFiles::new(workspace)?;
    let cosign = |command: &str| {
        let mut cosign = tool(workspace, "cosign");
        cosign.args([command, "--yes"]);
        if let Some(key) = key {
            cosign.arg("--key").arg(key).args(["--use-signing-config=false", "--tlog-upload=false"]);
        }
        cosign
    };
    let image = format!("{}:{VERSION}", target.image());
    push::upload_folder(workspace, &files.image(), &image)?;
    let signed = with_digest(workspace, &image)?;
    shell::run(cosign("sign").arg(&signed))?;
    for architecture in [Architecture::Amd64, Architecture::Arm64] {
        let contents = files.contents(Platform::Linux(architecture));
        if contents.is_file() {
            let mut attest = cosign("attest");
            shell::run(attest.args(["--type", "spdxjson", "--predicate"]).arg(contents).arg(&signed))?;
        }
    }
    let mut push = tool(workspace, "helm");
    push.arg("push").arg(files.chart()).arg(format!("oci://{}", target.charts()));
    if is_local(&target.registry()) {
        push.arg("--plain-http");
    }
    shell::run(&mut push)?;
    shell::run(cosign("sign").arg(with_digest(workspace, &format!("{}/mesh-tracer:{VERSION}", target.charts()))?))?;
    let bundle = files.checksums().with_extension("sigstore.json");
    shell::run(cosign("sign-blob").arg("--bundle").arg(bundle).arg(files.checksums()))
}

/// Turns `name:tag` into `name@digest`. Signatures use the digest, because a tag may later point to another image.
fn with_digest(workspace: &Workspace, reference: &str) -> Result<String> {
    let digest = shell::read_output(tool(workspace, "crane").arg("digest").arg(reference))?;
    let (name, _tag) = reference.rsplit_once(':').with_context(|| format!("{reference} has no tag"))?;
    Ok(format!("{name}@{}", digest.trim()))
}

fn is_local(registry: &str) -> bool {
    registry.starts_with("127.0.0.1:")
}

/// Builds a release for this machine's architecture, publishes it in a registry on this machine, and checks it as a
/// user would.
pub(crate) fn test_release(workspace: &Workspace) -> Result<()> {
    setup::ensure(workspace, &Part::RELEASE)?;
    let (_registry, address) = start_registry(workspace)?;
    let target =
        ReleaseTarget { repository: "example/mesh-tracer".to_owned(), registry: Some(format!("{address}/test")) };
    build_release(workspace, &target, &[Architecture::HERE])?;
    let files = ReleaseFiles::new(workspace)?;
    let folder = files.folder.join("test");
    fs::create_dir_all(&folder).context("cannot create the folder of the test")?;
    shell::run(tool(workspace, "cosign").arg("generate-key-pair").current_dir(&folder))?;
    publish_release(workspace, &target, Some(&folder.join("cosign.key")))?;
    check_signatures(workspace, &target, &files, &folder.join("cosign.pub"))?;
    check_downloads(workspace, &target, &files)?;
    check_programs(workspace, &target, &files, &folder)
}

/// Starts a registry that keeps everything in memory. Returns its address.
fn start_registry(workspace: &Workspace) -> Result<(ChildProcess, String)> {
    let mut command = command_with_death_signal(Path::new("crane"));
    command.env("PATH", workspace.search_path()).args(["registry", "serve", "--address", "127.0.0.1:0"]);
    command.stderr(Stdio::piped());
    let mut process = ChildProcess::start(command)?;
    let mut log = BufReader::new(process.child.stderr.take().context("stderr is not a pipe")?).lines();
    let line = log.next().context("the registry has ended")?.context("cannot read the registry's log")?;
    let port = line.rsplit_once("serving on port ").with_context(|| format!("the registry has no port: {line}"))?.1;
    let address = format!("127.0.0.1:{port}");
    // The registry logs every request, and would block if its log was not read.
    std::thread::spawn(move || log.for_each(drop));
    Ok((process, address))
}

/// Verifies the signatures as docs/releases.md describes, but with the test's own key.
fn check_signatures(workspace: &Workspace, target: &ReleaseTarget, files: &ReleaseFiles, key: &Path) -> Result<()> {
    let verify = |command: &str| {
        let mut cosign = tool(workspace, "cosign");
        cosign.args([command, "--insecure-ignore-tlog=true", "--key"]).arg(key);
        cosign
    };
    let image = format!("{}:{VERSION}", target.image());
    shell::read_output(verify("verify").arg(&image))?;
    shell::read_output(verify("verify").arg(format!("{}/mesh-tracer:{VERSION}", target.charts())))?;
    let attestation = shell::read_output(verify("verify-attestation").args(["--type", "spdxjson"]).arg(&image))?;
    ensure!(attestation.contains("payload"), "no list of contents is attached to the image");
    let bundle = files.checksums().with_extension("sigstore.json");
    shell::read_output(verify("verify-blob").arg("--bundle").arg(bundle).arg(files.checksums()))?;
    Ok(())
}

/// Checks the files that a user downloads.
fn check_downloads(workspace: &Workspace, target: &ReleaseTarget, files: &ReleaseFiles) -> Result<()> {
    shell::read_output(Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(files.downloads()))?;

    let image = format!("{}:{VERSION}", target.image());
    let mut render = tool(workspace, "helm");
    render.args(["template", "mesh-tracer", "--plain-http", "--version", VERSION]);
    let rendered = shell::read_output(render.arg(format!("oci://{}/mesh-tracer", target.charts())))?;
    for manifest in [rendered, read(&files.downloads().join("mesh-tracer.yaml"))?] {
        ensure!(manifest.contains(&format!("image: \"{image}\"")), "the manifests do not use the image {image}");
    }

    let krew = read(&files.downloads().join("krew.yaml"))?;
    let checksums = read(&files.checksums())?;
    for platform in Platform::all(&[Architecture::HERE]) {
        let name = platform.archive_name();
        let sha256 = oci::sha256_of(&files.downloads().join(&name))?;
        ensure!(krew.contains(&format!("/{name}\n    sha256: {sha256}\n")), "krew.yaml has no {name}");
        ensure!(checksums.contains(&format!("{sha256}  {name}\n")), "SHA256SUMS has no {name}");

        let contents: Value = serde_json::from_str(&read(&files.contents(platform))?)?;
        let packages = contents["packages"].as_array().map_or(&[][..], Vec::as_slice);
        let lists = |name: &str| packages.iter().any(|package| package["name"] == name);
        // `kube-client` connects to the API server. `aya` loads the probes, which only the program for Linux has.
        ensure!(lists("kube-client"), "the list of contents of {name} has no kube-client");
        let is_linux = matches!(platform, Platform::Linux(_));
        ensure!(lists("aya") == is_linux, "the list of contents of {name} must have aya only on Linux");
    }
    Ok(())
}

/// Unpacks the archives into `folder`, and runs the programs for Linux and Windows.
fn check_programs(workspace: &Workspace, target: &ReleaseTarget, files: &ReleaseFiles, folder: &Path) -> Result<()> {
    let linux_folder = folder.join("linux");
    let linux = Platform::Linux(Architecture::HERE).unpack(&files.downloads(), &linux_folder)?;
    let version = shell::read_output(Command::new(&linux).arg("--version"))?;
    ensure!(version.trim() == format!("mesh-tracer {VERSION}"), "the plugin is {version}");
    let manifests = shell::read_output(Command::new(&linux).args(["install", "--offline"]))?;
    ensure!(
        manifests.contains(&format!("{}:{VERSION}", target.image())),
        "`install` does not name the published image"
    );
    installation::trace_connection(workspace, &linux_folder)?;
    for target in ClientTarget::ALL {
        let program = Platform::Client(target).unpack(&files.downloads(), &folder.join(target.rust_target()))?;
        executable::check_format(&program, target)?;
        if target == ClientTarget::Windows {
            wine::compare_with_linux(workspace, &program, &linux)?;
        }
    }
    Ok(())
}

/// The files that contain the version, each with the text that precedes the version.
const VERSIONED: [(&str, &str); 5] = [
    ("manifests/base/kustomization.yaml", "newTag: "),
    ("manifests/components/local/kustomization.yaml", "newTag: "),
    ("manifests/chart/Chart.yaml", "\nversion: "),
    ("manifests/chart/Chart.yaml", "appVersion: "),
    ("CHANGELOG.md", "\n## "),
];

/// Fails if the version in a file of `VERSIONED` differs from the version in `Cargo.toml`.
pub(crate) fn check_versions(workspace: &Workspace) -> Result<String> {
    for (file, before) in VERSIONED {
        let text = read(&workspace.root().join(file))?;
        let found = text.split_once(before).and_then(|(_, rest)| rest.split_whitespace().next());
        if found != Some(VERSION) {
            let before = before.trim();
            bail!("{file} has {before:?} {:?}, but Cargo.toml has version {VERSION}", found.unwrap_or_default());
        }
    }
    Ok(String::new())
}

/// Fails if a git tag is given and does not match the version in `Cargo.toml`.
pub(crate) fn check_tag(tag: Option<&str>) -> Result<()> {
    match tag {
        Some(tag) if tag != format!("v{VERSION}") => bail!("the tag is {tag}, but must be v{VERSION}"),
        _ => Ok(()),
    }
}

/// Returns the changes of this version: the first section of the changelog.
fn release_notes(workspace: &Workspace) -> Result<String> {
    let text = read(&workspace.root().join("CHANGELOG.md"))?;
    let section = text.split("\n## ").nth(1).and_then(|section| section.split_once('\n'));
    Ok(section.context("CHANGELOG.md has no section")?.1.trim().to_owned() + "\n")
}

/// Checks the workflows with actionlint.
pub(crate) fn check_workflows(workspace: &Workspace) -> Result<String> {
    shell::run(tool(workspace, "actionlint").arg("-no-color").current_dir(workspace.root())).map(|()| String::new())
}

/// Returns a command for a program that `setup` installed.
fn tool(workspace: &Workspace, name: &str) -> Command {
    let mut command = Command::new(name);
    // The signing key of `test_release` has no password.
    command.env("PATH", workspace.search_path()).env("COSIGN_PASSWORD", "");
    command
}

/// Replaces `from` with `to` in `text`. Fails if `text` does not contain `from`.
fn replace(text: &str, from: &str, to: &str) -> Result<String> {
    ensure!(text.contains(from), "cannot find {from:?}");
    Ok(text.replace(from, to))
}

fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

fn write(file: &Path, text: &str) -> Result<()> {
    fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}
