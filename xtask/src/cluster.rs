//! `cargo xtask cluster`: a whole Kubernetes cluster on this machine, with mesh-tracer's image on its nodes.

mod cilium;
mod confinement;

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tracer_harness::istio_files::istio_folder;

use crate::image;
use crate::processes::{command_with_death_signal, pause};
use crate::setup::istio::ZTUNNEL_HELP;
use crate::setup::{self, Part};
use crate::shell;
use crate::test_programs::{self, Tally};
use crate::workspace::{Profile, Workspace};
pub(crate) use cilium::NetworkArgs;

/// A `tracer-lab` process runs the cluster. These files below `target/` contain its process ID, stdout and stderr.
const PID_FILE: &str = "cluster.pid";
const OUTPUT_FILE: &str = "cluster.json";
const LOG_FILE: &str = "cluster.log";

/// The maximum number of polls while xtask waits for the cluster to start or to stop. There are two polls a second.
const MAX_POLLS: u32 = 360;

/// The variable with the path of ztunnel's program, for the tests that start a cluster themselves.
pub(crate) const ZTUNNEL_VARIABLE: &str = "MESH_TRACER_ZTUNNEL";

/// The flag with which the scenarios and the generator test ambient mode.
const AMBIENT_FLAG: &str = "--ambient";

/// What is installed on a new cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClusterContent<'z> {
    Nothing,
    /// Istio and mesh-tracer.
    Mesh,
    /// The same, and the image of `testing/apps` on the nodes.
    MeshAndAppImage,
    MeshAndWorkloads,
    /// The same with the custom installation of `testing/istio`, on nodes without pod CIDRs.
    CustomMeshAndWorkloads,
    /// Istio's ambient profile with this program of ztunnel, and mesh-tracer.
    Ambient(&'z Path),
}

impl<'z> ClusterContent<'z> {
    /// Returns the content for ambient mode, or says how to get the program of ztunnel.
    pub(crate) fn ambient(ztunnel: Option<&'z Path>) -> Result<Self> {
        match ztunnel {
            Some(file) if file.is_file() => Ok(Self::Ambient(file)),
            Some(file) => bail!("cannot find ztunnel at {}; {ZTUNNEL_HELP}", file.display()),
            None => bail!(
                "ambient mode needs the program of ztunnel in --ztunnel FILE or {ZTUNNEL_VARIABLE}; {ZTUNNEL_HELP}"
            ),
        }
    }

    /// Returns the flag that selects this content in `istio-tests`.
    fn flag(self) -> Option<&'static str> {
        match self {
            Self::Nothing | Self::MeshAndWorkloads => None,
            Self::Mesh | Self::MeshAndAppImage => Some("--bare"),
            Self::CustomMeshAndWorkloads => Some("--custom"),
            Self::Ambient(_) => Some("--ambient"),
        }
    }
}

#[derive(clap::Args, Clone, Default)]
#[command(disable_help_flag = true)]
pub(crate) struct ScenarioArgs {
    /// Use the running cluster of this kubeconfig, instead of a new one
    #[arg(long, value_name = "FILE", conflicts_with = "cni")]
    kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    network: NetworkArgs,
    /// The flags and the names of scenarios. --help lists the flags
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

impl ScenarioArgs {
    fn on_cluster(kubeconfig: &Path, flags: &[&str]) -> Self {
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        Self { kubeconfig: Some(kubeconfig.to_owned()), flags, ..Self::default() }
    }
}

/// Starts a cluster, prints how to use it, and leaves it running. Returns its kubeconfig.
pub(crate) fn start_cluster(
    workspace: &Workspace,
    nodes: u8,
    network: NetworkArgs,
    content: ClusterContent<'_>,
) -> Result<PathBuf> {
    start_lab(workspace, nodes, network, content, |program| Command::new(program))
}

/// Starts a cluster with the command that `create_command` returns for the lab's program.
fn start_lab(
    workspace: &Workspace,
    nodes: u8,
    network: NetworkArgs,
    content: ClusterContent<'_>,
    create_command: fn(&Path) -> Command,
) -> Result<PathBuf> {
    let with_istio = content != ClusterContent::Nothing;
    setup::ensure(workspace, &Part::CLUSTER)?;
    if network.has_cilium() {
        setup::ensure(workspace, &[Part::Bpftool, Part::Cilium])?;
    }
    if with_istio {
        setup::ensure(workspace, &[Part::Envoy, Part::Istio])?;
    }
    let folder = workspace.target_folder()?;
    if let Some(pid) = running_pid(&folder) {
        bail!("a cluster is already running (process {pid}); stop it with `cargo xtask cluster down`");
    }
    let image = image::build_test_image(workspace)?;
    let programs = workspace.build_programs(Profile::Dev, &["tracer-lab"])?;
    let elapsed = shell::start_stopwatch();
    let mut command = create_command(&programs.join("tracer-lab"));
    command.args(["cluster", "--nodes", &nodes.to_string(), "--image"]).arg(&image);
    command.args((content == ClusterContent::CustomMeshAndWorkloads).then_some("--no-pod-cidrs"));
    for image in if with_istio { setup::istio::image_archives(workspace) } else { Vec::new() } {
        command.arg("--image").arg(image);
    }
    if content == ClusterContent::MeshAndAppImage {
        setup::ensure(workspace, &[Part::Apps])?;
        command.arg("--image").arg(setup::apps::image_archive(workspace));
    }
    if let ClusterContent::Ambient(ztunnel) = content {
        for image in setup::istio::pack_ambient_images(workspace, ztunnel)? {
            command.arg("--image").arg(image);
        }
        command.arg("--dns");
    }
    if network.has_cilium() {
        command.arg(network.lab_flag()).arg("--image").arg(setup::cilium::image_archive(workspace));
    }
    let create = |name: &str| File::create(folder.join(name)).with_context(|| format!("cannot create {name}"));
    command.stdin(Stdio::null()).stdout(create(OUTPUT_FILE)?).stderr(create(LOG_FILE)?);
    // The cluster may outlive xtask. So tracer-lab gets its own process group, where a Ctrl-C in this terminal does
    // not reach it.
    let mut process = command.process_group(0).spawn().context("cannot start tracer-lab")?;
    fs::write(folder.join(PID_FILE), process.id().to_string()).context("cannot write the process ID of the cluster")?;
    for _ in 0..MAX_POLLS {
        if let Some(status) = process.try_wait().context("cannot read the exit status of tracer-lab")? {
            let log = fs::read_to_string(folder.join(LOG_FILE)).unwrap_or_default();
            bail!("no cluster: tracer-lab ended with {status}: {}", log.trim_end());
        }
        if let Some((kubeconfig, registry)) = read_addresses(&folder) {
            if network.has_cilium() {
                cilium::install(workspace, &kubeconfig, network)?;
            }
            eprintln!("{nodes} nodes Ready after {:.1} s, with {} on them", elapsed(), image::NAME);
            if with_istio {
                shell::run(istio_tests(workspace)?.arg("install").arg(&kubeconfig).args(content.flag()))?;
            }
            print_instructions(workspace, &kubeconfig, &registry, content);
            return Ok(kubeconfig);
        }
        pause();
    }
    bail!("the cluster did not start within {} s; see {}", MAX_POLLS / 2, folder.join(LOG_FILE).display())
}

/// Stops the `tracer-lab` process that runs the cluster. Before `tracer-lab` exits, it removes everything that belongs
/// to the cluster.
pub(crate) fn stop_cluster(workspace: &Workspace) -> Result<()> {
    let folder = workspace.target_folder()?;
    let Some(pid) = running_pid(&folder) else {
        eprintln!("no cluster is running");
        return Ok(());
    };
    shell::run(Command::new("kill").arg(pid.to_string()))?;
    for _ in 0..MAX_POLLS {
        if running_pid(&folder).is_none() {
            return fs::remove_file(folder.join(PID_FILE)).context("cannot remove the process ID of the cluster");
        }
        pause();
    }
    bail!("process {pid} does not end; see {}", folder.join(LOG_FILE).display())
}

/// Starts a cluster with a real Istio, makes calls in its mesh, and counts each call as a test.
pub(crate) fn run_istio_tests(workspace: &Workspace, nodes: u8, content: ClusterContent<'_>) -> Result<Tally> {
    test_on_new_cluster(workspace, nodes, NetworkArgs::default(), content, |kubeconfig| {
        test_programs::run_and_count(
            istio_tests(workspace)?.arg("test").arg(kubeconfig).args(content.flag()),
            Tally::parse,
        )
    })
}

/// Provokes failed requests with a real Istio, and counts each scenario of `testing/failures` as a test.
pub(crate) fn run_failure_tests(workspace: &Workspace, args: &ScenarioArgs) -> Result<Tally> {
    run_scenarios(workspace, "failure-tests", &[Part::Nginx, Part::Musl], (2, ClusterContent::Mesh), args)
}

/// Runs the same scenarios with daemons that start after the connections.
pub(crate) fn run_late_failure_tests(workspace: &Workspace) -> Result<Tally> {
    let out = format!("--out={}", workspace.target_folder()?.join("late").display());
    let flags = ["--late-daemons", "--healthy=60", "--lanes=6", "--tapes", out.as_str()].map(str::to_owned).to_vec();
    run_failure_tests(workspace, &ScenarioArgs { flags, ..ScenarioArgs::default() })
}

/// Runs real software with a real Istio, and counts each check of `testing/day` as a test.
pub(crate) fn run_day_tests(workspace: &Workspace, args: &ScenarioArgs) -> Result<Tally> {
    run_scenarios(workspace, "day-tests", &[Part::Day], (2, ClusterContent::Mesh), args)
}

/// Deploys real applications with a real Istio, and counts each case of `testing/apps` as a test.
pub(crate) fn run_app_tests(workspace: &Workspace, args: &ScenarioArgs) -> Result<Tally> {
    run_scenarios(workspace, "app-tests", &[Part::Apps], (1, ClusterContent::MeshAndAppImage), args)
}

/// Runs generated cases with a real Istio, and counts each comparison of a case of `testing/generator` as a test.
pub(crate) fn run_generated_tests(workspace: &Workspace, args: &ScenarioArgs) -> Result<Tally> {
    run_scenarios(workspace, "generated-tests", &[Part::Istio], (1, ClusterContent::Mesh), args)
}

/// Runs generated network policies with a real Cilium, and counts each case as a test.
pub(crate) fn run_policy_tests(workspace: &Workspace, args: &ScenarioArgs) -> Result<Tally> {
    let args = ScenarioArgs { network: args.network.with_cilium(), ..args.clone() };
    run_scenarios(workspace, "policy-tests", &[], (2, ClusterContent::Nothing), &args)
}

/// Applies the edits of `testing/edits` with a real Istio, and counts each label as a test.
pub(crate) fn run_edit_tests(workspace: &Workspace, args: &ScenarioArgs) -> Result<Tally> {
    run_scenarios(workspace, "edit-tests", &[Part::Istio], (1, ClusterContent::Mesh), args)
}

/// Returns the program of ztunnel that the environment names.
pub(crate) fn find_ztunnel() -> Option<PathBuf> {
    shell::read_path_variable(ZTUNNEL_VARIABLE)
}

/// Runs the scenarios, the migrations and the generated cases of ambient mode on one cluster of two nodes.
pub(crate) fn run_ambient_tests(workspace: &Workspace) -> Result<Tally> {
    let ztunnel = find_ztunnel();
    test_on_new_cluster(
        workspace,
        2,
        NetworkArgs::default(),
        ClusterContent::ambient(ztunnel.as_deref())?,
        |kubeconfig| {
            let args = ScenarioArgs::on_cluster(kubeconfig, &[AMBIENT_FLAG]);
            let mut tally = run_failure_tests(workspace, &args)?;
            tally += run_generated_tests(workspace, &args)?;
            Ok(tally)
        },
    )
}

/// Runs the Istio calls, the tests of Cilium, generated policies and the failure scenarios on two nodes, with and without
/// kube-proxy.
pub(crate) fn run_cilium_tests(workspace: &Workspace) -> Result<Tally> {
    setup::ensure(workspace, &[Part::MeshPrograms, Part::Bpftool])?;
    let machine = confinement::MachineState::read()?;
    let mut total = Tally::default();
    // Each step needs a new cluster: `test` leaves Services behind, and `cilium` replaces the daemons that saw a pod end.
    let steps = NetworkArgs::CILIUM_MODES.map(|mode| ["test", "cilium", "failures"].map(|step| (mode, step)));
    for (network, step) in steps.into_iter().flatten() {
        let content = if step == "failures" { ClusterContent::Mesh } else { ClusterContent::MeshAndWorkloads };
        let result = test_on_new_cluster(workspace, 2, network, content, |kubeconfig| {
            let mut tally = if step == "failures" {
                run_failure_tests(workspace, &ScenarioArgs::on_cluster(kubeconfig, &["--healthy=60"]))?
            } else {
                test_programs::run_and_count(istio_tests(workspace)?.arg(step).arg(kubeconfig), Tally::parse)?
            };
            // Generated policies come last, because they cut the mesh off from istiod.
            if step == "cilium" {
                tally += run_policy_tests(workspace, &ScenarioArgs::on_cluster(kubeconfig, &["--cases=20"]))?;
            }
            tally.run_item("Cilium has not changed this machine", || {
                machine.check_untouched(network.has_socket_balancing()).map(|()| String::new())
            });
            Ok(tally)
        });
        machine.check_untouched(false)?;
        total += result?;
    }
    Ok(total)
}

/// Runs the program `name`, which needs the parts `tools`, on the cluster of `args` or on a new one.
fn run_scenarios(
    workspace: &Workspace,
    name: &str,
    tools: &[Part],
    (nodes, content): (u8, ClusterContent<'_>),
    ScenarioArgs { kubeconfig, network, flags }: &ScenarioArgs,
) -> Result<Tally> {
    let program = workspace.build_programs(Profile::Dev, &["mesh-tracer", name])?.join(name);
    if flags.iter().any(|flag| flag == "--help" || flag == "-h") {
        return Err(Command::new(program).arg("--help").exec()).with_context(|| format!("cannot start {name}"));
    }
    if flags.iter().any(|flag| flag == "--replay") {
        return test_programs::run_and_count(Command::new(program).args(flags), Tally::parse);
    }
    setup::ensure(workspace, tools)?;
    let test = |kubeconfig: &Path| {
        test_programs::run_and_count(
            Command::new(&program).arg("--kubeconfig").arg(kubeconfig).args(flags),
            Tally::parse,
        )
    };
    match kubeconfig {
        Some(kubeconfig) => test(kubeconfig),
        None if flags.iter().any(|flag| flag == AMBIENT_FLAG) => {
            test_on_new_cluster(workspace, 2, *network, ClusterContent::ambient(find_ztunnel().as_deref())?, test)
        }
        None => test_on_new_cluster(workspace, nodes, *network, content, test),
    }
}

/// Starts a cluster, passes its kubeconfig to `test`, and stops the cluster.
fn test_on_new_cluster(
    workspace: &Workspace,
    nodes: u8,
    network: NetworkArgs,
    content: ClusterContent<'_>,
    test: impl FnOnce(&Path) -> Result<Tally>,
) -> Result<Tally> {
    if running_pid(&workspace.target_folder()?).is_some() {
        bail!("a cluster is already running; stop it with `cargo xtask cluster down`");
    }
    // The cluster ends with xtask, so that an interrupted run leaves none in the way of the next.
    let result = start_lab(workspace, nodes, network, content, command_with_death_signal)
        .and_then(|kubeconfig| test(&kubeconfig));
    // Stop the cluster even if only a part of it has started.
    let stopped = stop_cluster(workspace);
    let tally = result?;
    stopped.map(|()| tally)
}

/// Builds the program of `testing/istio`, and returns a command for it.
fn istio_tests(workspace: &Workspace) -> Result<Command> {
    Ok(Command::new(workspace.build_programs(Profile::Dev, &["istio-tests", "mesh-tracer"])?.join("istio-tests")))
}

/// Installs the programs and builds the image that the tests use.
pub(crate) fn prepare_tests(workspace: &Workspace) -> Result<()> {
    setup::ensure(workspace, &Part::CLUSTER)?;
    image::build_test_image(workspace).map(drop)
}

/// Installs the programs and builds the images that the tests `daemonset::` use.
pub(crate) fn prepare_daemonset_test(workspace: &Workspace) -> Result<()> {
    prepare_tests(workspace)?;
    setup::ensure(workspace, &[Part::Envoy, Part::IstioCrds, Part::LabImages])?;
    workspace.build_programs(Profile::Dev, &["tracer-lab"]).map(drop)
}

fn print_instructions(workspace: &Workspace, kubeconfig: &Path, registry: &str, content: ClusterContent<'_>) {
    let kubectl = workspace.tools().join("kubernetes/bin/kubectl");
    println!("export KUBECONFIG={}", kubeconfig.display());
    println!("export IMAGE={registry}/mesh-tracer:{}", env!("CARGO_PKG_VERSION"));
    println!("alias kubectl={}", kubectl.display());
    if content != ClusterContent::Nothing {
        let istioctl = istio_folder(workspace).join("bin/istioctl");
        println!("alias istioctl={}", istioctl.display());
    }
    if matches!(content, ClusterContent::MeshAndWorkloads | ClusterContent::CustomMeshAndWorkloads) {
        eprintln!("For example, call a pod's IP and show the result:");
        eprintln!("  IP=$(kubectl get pod es-1 -n search -o jsonpath={{.status.podIP}})");
        eprintln!(
            r#"  kubectl exec -n monitoring deploy/prometheus-mesh -c app -- /app call '{{"id":"1","to":"'$IP':9200","send":"http"}}'"#
        );
        eprintln!("  kubectl exec -n mesh-tracer ds/mesh-tracer -- mesh-tracer why search/es");
    } else if content == ClusterContent::Nothing {
        eprintln!("Install mesh-tracer with the README's commands, or with the debug image that is on the nodes:");
        eprintln!("  kubectl apply -k manifests/overlays/local");
    }
    eprintln!("`cargo xtask cluster down` stops the cluster.");
}

/// Returns the id of the process that runs a cluster, if it is alive.
fn running_pid(folder: &Path) -> Option<u32> {
    let pid: u32 = fs::read_to_string(folder.join(PID_FILE)).ok()?.trim().parse().ok()?;
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    program.to_string_lossy().contains("tracer-lab").then_some(pid)
}

/// Returns the path of the kubeconfig and the address of the registry. `tracer-lab` prints them when the cluster is ready.
fn read_addresses(folder: &Path) -> Option<(PathBuf, String)> {
    let output: Value = serde_json::from_str(&fs::read_to_string(folder.join(OUTPUT_FILE)).ok()?).ok()?;
    Some((output["kubeconfig"].as_str()?.into(), output["registry"].as_str()?.to_owned()))
}
