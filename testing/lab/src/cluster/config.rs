//! The configuration of a cluster: credentials, configuration files, and the flags of Kubernetes' programs.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, SanType};
use serde::{Deserialize, Serialize};

use super::{API_ADDRESS, POD_RANGE, PodNetwork, REGISTRY_ADDRESS, SERVICE_RANGE, node_address, pod_range};
use crate::kubernetes::{ApiClient, render_kubeconfig, service_account_keys};
use crate::programs::NodePrograms;
use crate::tls::{CertificateAuthority, SignedCertificate, distinguished_name};

/// The image of each pod's sandbox (the pause container). A sandbox only needs a program that keeps running, so busybox
/// is enough.
const SANDBOX_IMAGE: &str = "localhost/busybox:1";

/// The settings of a node. The node's first process, `tracer-lab cluster-node`, reads them from a JSON file.
#[derive(Serialize, Deserialize)]
pub(super) struct NodeSettings {
    pub(super) number: u8,
    /// The folder of the whole cluster.
    pub(super) folder: PathBuf,
    pub(super) programs: NodePrograms,
    pub(super) images: Vec<PathBuf>,
    pub(super) has_dns: bool,
    pub(super) network: PodNetwork,
    pub(super) runc: PathBuf,
}

/// The node's folders for network plugins and their configuration. istio-cni adds its own files to both.
pub(super) const CNI_PROGRAMS: &str = "/opt/cni/bin";
pub(super) const CNI_CONFIG: &str = "/opt/cni/net.d";

impl NodeSettings {
    /// Returns the node's own folder, with its configuration, logs and data.
    pub(super) fn node_folder(&self) -> PathBuf {
        self.folder.join(format!("node{}", self.number))
    }

    /// Creates the node's folders and writes the configuration of its programs.
    pub(super) fn write_files(&self) -> Result<()> {
        let node_folder = self.node_folder();
        let files = [
            ("containerd.toml", self.containerd_config()),
            ("kubelet.yaml", self.kubelet_config()),
            ("proxy.yaml", self.proxy_config()),
        ];
        let bridge = (self.network == PodNetwork::Bridge).then(|| ("cni/10-pods.conflist", self.cni_config()));
        for folder in ["cni", "log", "certificates", "kubelet", "containerd", "networks"] {
            let folder = node_folder.join(folder);
            fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        }
        for (file, text) in files.into_iter().chain(bridge) {
            fs::write(node_folder.join(file), text).with_context(|| format!("cannot write {file}"))?;
        }
        Ok(())
    }

    fn containerd_config(&self) -> String {
        let runc = self.runc.display();
        format!(
            r#"version = 2
root = "/var/lib/containerd"
state = "/run/containerd"
oom_score = 0
disabled_plugins = ["io.containerd.nri.v1.nri", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs", "io.containerd.internal.v1.tracing"]
[grpc]
  address = "/run/containerd/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{SANDBOX_IMAGE}"
  # If this machine is itself a container, it may be unable to lower an OOM score.
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".registry.mirrors."{REGISTRY_ADDRESS}"]
    endpoint = ["http://{REGISTRY_ADDRESS}"]
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{CNI_PROGRAMS}"
    conf_dir = "{CNI_CONFIG}"
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "overlayfs"
    default_runtime_name = "runc"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
      runtime_type = "io.containerd.runc.v2"
      [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
        BinaryName = "{runc}"
        SystemdCgroup = false
"#
        )
    }

    fn kubelet_config(&self) -> String {
        let dns = if self.has_dns { "clusterDNS: [10.96.0.10]\nclusterDomain: cluster.local\n" } else { "" };
        format!(
            "\
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
failCgroupV1: false
cgroupDriver: cgroupfs
cgroupRoot: /
enforceNodeAllocatable: []
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
oomScoreAdj: 0
failSwapOn: false
resolvConf: \"\"
authentication: {{anonymous: {{enabled: false}}, webhook: {{enabled: true}}, x509: {{clientCAFile: {}}}}}
authorization: {{mode: Webhook}}
evictionHard: {{memory.available: 100Mi, nodefs.available: 1%, imagefs.available: 1%, nodefs.inodesFree: 1%}}
imageGCHighThresholdPercent: 100
nodeStatusUpdateFrequency: 2s
containerLogMaxSize: 200Mi
{dns}",
            ca_file(&self.folder).display()
        )
    }

    fn proxy_config(&self) -> String {
        format!(
            "\
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: iptables
clusterCIDR: {POD_RANGE}
hostnameOverride: node{}
oomScoreAdj: 0
clientConnection: {{kubeconfig: {}}}
# With these zeros, kube-proxy leaves the machine's own conntrack settings unchanged.
conntrack: {{maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}}
",
            self.number,
            kubeconfig_of(&self.folder, "proxy").display()
        )
    }

    fn cni_config(&self) -> String {
        let range = pod_range(self.number);
        format!(
            r#"{{"cniVersion":"1.0.0","name":"pods","plugins":[
{{"type":"bridge","bridge":"cni0","isGateway":true,"hairpinMode":true,"ipMasq":false,
"ipam":{{"type":"host-local","ranges":[[{{"subnet":"{range}"}}]],"routes":[{{"dst":"0.0.0.0/0"}}]}}}},
{{"type":"portmap","capabilities":{{"portMappings":true}}}}]}}"#
        )
    }
}

/// Reads the settings of a node from the file that `NodeHandle::start` wrote.
pub(super) fn read_node_settings(file: &Path) -> Result<NodeSettings> {
    let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_json::from_str(&text).with_context(|| format!("cannot parse {}", file.display()))
}

/// A program of Kubernetes and its flags.
pub(super) struct KubernetesProgram {
    pub(super) program: &'static str,
    pub(super) flags: Vec<String>,
}

pub(super) fn api_server_program(folder: &Path) -> KubernetesProgram {
    let path_of = |file: &str| folder.join(file).display().to_string();
    let flags = vec![
        format!("--advertise-address={API_ADDRESS}"),
        "--bind-address=0.0.0.0".to_owned(),
        "--secure-port=6443".to_owned(),
        format!("--etcd-servers=unix://{}", path_of("etcd.sock")),
        format!("--tls-cert-file={}", path_of("apiserver.crt")),
        format!("--tls-private-key-file={}", path_of("apiserver.key")),
        format!("--client-ca-file={}", ca_file(folder).display()),
        format!("--kubelet-client-certificate={}", path_of("kubelet-client.crt")),
        format!("--kubelet-client-key={}", path_of("kubelet-client.key")),
        format!("--token-auth-file={}", path_of("tokens.csv")),
        "--authorization-mode=Node,RBAC".to_owned(),
        "--enable-admission-plugins=NodeRestriction".to_owned(),
        "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
        format!("--service-account-key-file={}", path_of("service-account.pub")),
        format!("--service-account-signing-key-file={}", path_of("service-account.key")),
        format!("--service-cluster-ip-range={SERVICE_RANGE}"),
        "--kubelet-preferred-address-types=InternalIP".to_owned(),
        "--allow-privileged=true".to_owned(),
    ];
    KubernetesProgram { program: "kube-apiserver", flags }
}

/// Returns the controller-manager and the scheduler.
pub(super) fn controller_programs(folder: &Path) -> [KubernetesProgram; 2] {
    let common_flags = |user: &str| {
        let kubeconfig = kubeconfig_of(folder, user).display().to_string();
        let mut flags = ["--kubeconfig", "--authentication-kubeconfig", "--authorization-kubeconfig"]
            .map(|flag| format!("{flag}={kubeconfig}"))
            .to_vec();
        flags.push("--leader-elect=false".to_owned());
        flags.push(format!("--cert-dir={}", folder.join(format!("{user}-certificates")).display()));
        flags
    };
    let path_of = |file: &str| folder.join(file).display().to_string();
    let mut manager = common_flags("controller-manager");
    manager.extend([
        format!("--service-account-private-key-file={}", path_of("service-account.key")),
        format!("--root-ca-file={}", ca_file(folder).display()),
        "--use-service-account-credentials=true".to_owned(),
        // With its default limit on requests per second, the controller-manager would need five seconds to create its
        // forty ServiceAccounts.
        "--kube-api-qps=500".to_owned(),
        "--kube-api-burst=1000".to_owned(),
        // The lab assigns the pod ranges itself, so that node 2 always gets 10.244.2.0/24. The controller-manager would
        // assign them in the order in which the nodes register.
        "--allocate-node-cidrs=false".to_owned(),
        format!("--service-cluster-ip-range={SERVICE_RANGE}"),
    ]);
    [
        KubernetesProgram { program: "kube-controller-manager", flags: manager },
        KubernetesProgram { program: "kube-scheduler", flags: common_flags("scheduler") },
    ]
}

/// Returns the programs that run on every node.
pub(super) fn node_programs(node: &NodeSettings) -> Vec<KubernetesProgram> {
    let (folder, number, node_folder) = (&node.folder, node.number, node.node_folder());
    let kubelet = vec![
        format!("--config={}", node_folder.join("kubelet.yaml").display()),
        format!("--kubeconfig={}", kubeconfig_of(folder, &kubelet_user(number)).display()),
        format!("--hostname-override=node{number}"),
        format!("--node-ip={}", node_address(number)),
        format!("--cert-dir={}", node_folder.join("certificates").display()),
    ];
    let proxy = vec![format!("--config={}", node_folder.join("proxy.yaml").display())];
    let mut programs = vec![KubernetesProgram { program: "kubelet", flags: kubelet }];
    if node.network != PodNetwork::PluginAlone {
        programs.push(KubernetesProgram { program: "kube-proxy", flags: proxy });
    }
    programs
}

pub(super) const ADMIN: &str = "admin";

/// The users with a kubeconfig, except the kubelets. Each entry is (name of the kubeconfig file, user name in the API,
/// group in the API).
const USERS: [(&str, &str, &str); 4] = [
    (ADMIN, ADMIN, "system:masters"),
    ("controller-manager", "system:kube-controller-manager", ""),
    ("scheduler", "system:kube-scheduler", ""),
    ("proxy", "system:kube-proxy", ""),
];

const API_SERVER_NAMES: [&str; 5] =
    ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local", "localhost"];

/// Writes certificates, tokens and kubeconfigs into `folder`, which only root may enter.
pub(super) fn write_credentials(folder: &Path, nodes: u8) -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let mut server = CertificateParams::default();
    server.distinguished_name = distinguished_name("kube-apiserver");
    let addresses =
        [Ipv4Addr::LOCALHOST, API_ADDRESS, first_service_address()].map(|address| SanType::IpAddress(address.into()));
    let names = API_SERVER_NAMES.iter().map(|name| Ok(SanType::DnsName((*name).try_into()?)));
    server.subject_alt_names = names.chain(addresses.into_iter().map(Ok)).collect::<Result<_>>()?;
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let server = authority.sign(&server)?;

    let mut client = CertificateParams::default();
    client.distinguished_name = distinguished_name("apiserver-kubelet-client");
    client.distinguished_name.push(DnType::OrganizationName, "system:masters");
    client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let client = authority.sign(&client)?;

    let [private, public] = service_account_keys()?;
    let mut users = USERS.map(|(file, user, group)| (file.to_owned(), user.to_owned(), group)).to_vec();
    users.extend((1..=nodes).map(|node| (kubelet_user(node), format!("system:node:node{node}"), "system:nodes")));
    let tokens = users.iter().map(|(file, user, group)| format!("{},{user},{user},\"{group}\"\n", token(file)));
    let SignedCertificate { certificate, key } = server;
    let files = [
        ("ca.crt", authority.certificate().to_owned()),
        ("apiserver.crt", certificate),
        ("apiserver.key", key),
        ("kubelet-client.crt", client.certificate),
        ("kubelet-client.key", client.key),
        ("service-account.key", private),
        ("service-account.pub", public),
        ("tokens.csv", tokens.collect()),
    ];
    for (file, text) in files {
        fs::write(folder.join(file), text).with_context(|| format!("cannot write {file}"))?;
    }
    for (file, _, _) in &users {
        let text = render_kubeconfig(
            &format!("https://{API_ADDRESS}:6443"),
            Some(&ca_file(folder)),
            &format!("{{token: {}}}", token(file)),
        );
        fs::write(kubeconfig_of(folder, file), text).with_context(|| format!("cannot write {file}'s kubeconfig"))?;
    }
    Ok(())
}

/// Returns the name of a kubelet's kubeconfig.
pub(super) fn kubelet_user(node: u8) -> String {
    format!("kubelet-node{node}")
}

pub(super) fn kubeconfig_of(folder: &Path, user: &str) -> PathBuf {
    folder.join(format!("{user}.kubeconfig"))
}

pub(super) fn ca_file(folder: &Path) -> PathBuf {
    folder.join("ca.crt")
}

/// Returns a client with the administrator's token.
pub(super) fn admin_client(folder: &Path) -> ApiClient {
    ApiClient::new(format!("{API_ADDRESS}:6443"), ca_file(folder), &token(ADMIN))
}

/// Returns a user's token. The token is easy to guess. That is acceptable, because only this machine can reach the
/// cluster.
fn token(user: &str) -> String {
    format!("{user}-token")
}

/// Returns the cluster IP of the Service `kubernetes.default`: the first address in `SERVICE_RANGE`.
fn first_service_address() -> Ipv4Addr {
    Ipv4Addr::from_bits(SERVICE_RANGE.network().to_bits() + 1)
}
