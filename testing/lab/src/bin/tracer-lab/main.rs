//! `tracer-lab`: brings up a mesh or a cluster on this machine. It is also the program that runs inside the pods.

mod api_server;
mod fleet;
mod mesh;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::{io, thread};

use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use serde_json::json;
use tracer_lab::apps::client;
use tracer_lab::apps::requests::RequestArgs;
use tracer_lab::apps::server::ServerArgs;
use tracer_lab::apps::session::SessionArgs;
use tracer_lab::cluster::{Cluster, ClusterOptions, NodeArgs, PodNetwork, REGISTRY_ADDRESS, RuncArgs};
use tracer_lab::traffic::grpc::GrpcArgs;
use tracer_lab::traffic::keep_alive::KeepAliveArgs;
use tracer_lab::ztunnel::ZtunnelArgs;
use tracer_lab::{PodExecArgs, traffic};

use crate::mesh::MeshArgs;

/// Run a mesh on this machine, with real Envoy sidecars. Start with `tracer-lab run demo`.
#[derive(Parser)]
#[command(disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Bring up a mesh, make its recorded calls, and take it down
    Run(mesh::RunArgs),
    /// Bring up a mesh and leave it up until Ctrl-C
    Up {
        #[command(flatten)]
        mesh: MeshArgs,
    },
    /// Run a program in a pod of a running mesh [default: a shell]
    Exec(mesh::ExecArgs),
    /// Remove the leftovers of killed runs
    Clean,
    /// Run a Kubernetes API until stdin ends
    ApiServer(api_server::ApiServerArgs),
    /// Simulate the daemons of many nodes until stdin ends
    Fleet(fleet::FleetArgs),
    /// Open and close connections on loopback at full speed, and print the rate as JSON
    Storm {
        #[arg(long, default_value_t = 200_000)]
        connections: u32,
        /// Open this many connections per second [default: as many as possible]
        #[arg(long)]
        rate: Option<u32>,
        /// Connect to 64 local addresses, beginning with this one
        #[arg(long, default_value = "127.0.0.1")]
        address: Ipv4Addr,
    },
    /// Make successful DNS look-ups on loopback, and print the time as JSON
    Lookups {
        #[arg(long, default_value_t = 100_000)]
        lookups: u32,
        /// Look up a name that misses in each domain of the search path first
        #[arg(long)]
        outside: bool,
    },
    /// Send requests on kept-alive connections between two local addresses, and print the time as JSON
    KeepAlive(KeepAliveArgs),
    /// Make gRPC calls on one connection to an application of the lab, and print the time as JSON
    Grpc(GrpcArgs),
    /// Send requests to an application of the lab at a steady rate, and print the time as JSON
    Requests(RequestArgs),
    /// Run a Kubernetes cluster until Ctrl-C or SIGTERM, and print its kubeconfig when it is ready
    Cluster(ClusterArgs),
    /// Run the first process of a node
    #[command(hide = true)]
    ClusterNode(NodeArgs),
    /// Run runc without resource limits
    #[command(hide = true)]
    ClusterRunc(RuncArgs),
    /// Run a program inside a pod
    #[command(hide = true)]
    PodExec(PodExecArgs),
    /// Run the application that answers calls, inside a pod
    #[command(hide = true)]
    PodServer(ServerArgs),
    /// Run the application that makes calls, inside a pod
    #[command(hide = true)]
    PodClient,
    /// Send several requests on one connection, inside a pod
    #[command(hide = true)]
    PodSession(SessionArgs),
    /// Run the stand-in for ztunnel, inside a pod in ambient mode
    #[command(hide = true)]
    PodZtunnel(ZtunnelArgs),
}

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        Command::Run(args) => args.run(),
        Command::Up { mesh } => mesh.up().and_then(|mesh| mesh::leave_up(&mesh)),
        Command::Exec(args) => args.run(),
        Command::Clean => remove_dead_runs(),
        Command::Storm { connections, rate, address } => {
            traffic::run_connect_storm(connections, rate, address).and_then(|result| print_json(&result))
        }
        Command::Lookups { lookups, outside } => {
            traffic::lookups::resolve_names(lookups, outside).and_then(|result| print_json(&result))
        }
        Command::ApiServer(args) => args.run(),
        Command::Fleet(args) => args.run(),
        Command::Cluster(args) => args.run(),
        Command::ClusterNode(args) => args.run(),
        Command::ClusterRunc(args) => args.run().map(|done| done.is_none()),
        Command::PodExec(args) => args.run().map(|never| match never {}),
        Command::PodServer(args) => args.run().map(|()| true),
        Command::PodClient => client::run_client().map(|()| true),
        Command::PodSession(args) => args.run().map(|()| true),
        Command::KeepAlive(args) => args.run().map(|()| true),
        Command::Grpc(args) => args.run().map(|()| true),
        Command::Requests(args) => args.run().map(|()| true),
        Command::PodZtunnel(args) => args.run().map(|()| true),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        // The program that reads our output, such as `head`, has closed the pipe. This is not a failure.
        Err(error) if is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(3)
        }
    }
}

fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

fn print_json(result: &impl serde::Serialize) -> Result<bool> {
    println!("{}", serde_json::to_string(result)?);
    Ok(true)
}

fn remove_dead_runs() -> Result<bool> {
    for removed in tracer_lab::remove_dead_runs()? {
        println!("removed run {} with {} network namespaces", removed.run, removed.namespaces);
    }
    Ok(true)
}

#[derive(Args)]
struct ClusterArgs {
    /// Create this many nodes. The first one also runs the control plane
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Load this image, a Docker or OCI archive, on every node
    #[arg(long = "image", value_name = "TAR")]
    images: Vec<PathBuf>,
    /// Leave the ranges of the pods out of the Node objects
    #[arg(long)]
    no_pod_cidrs: bool,
    /// Give every pod the DNS server at 10.96.0.10
    #[arg(long)]
    dns: bool,
    /// Choose what connects the pods
    #[arg(long, value_enum, default_value = "bridge")]
    network: PodNetwork,
}

impl ClusterArgs {
    fn run(self) -> Result<bool> {
        let Self { nodes, images, no_pod_cidrs, dns, network } = self;
        let options = ClusterOptions { nodes, images, has_pod_cidrs: !no_pod_cidrs, has_dns: dns, network };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let cluster = runtime.block_on(Cluster::up(&options))?;
        let (kubeconfig, folder) = (cluster.kubeconfig(), cluster.folder());
        println!("{}", json!({ "kubeconfig": kubeconfig, "folder": folder, "registry": REGISTRY_ADDRESS }));
        loop {
            thread::park();
        }
    }
}
