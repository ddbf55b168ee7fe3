//! The network of a mesh: for each node, a network namespace that routes and does the work of kube-proxy.
//!
//! The node routes every packet, and no bridge connects the pods. A bridge would break
//! Services. The node translates a Service's address to a pod's address (DNAT), and must undo this translation in the
//! server's answer. Over a bridge, the answer would bypass the node's rules. The client would then get an answer from
//! the pod's address, although it connected to the Service's address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow};

use crate::call::BlockAction;
use crate::capture::{self, HBONE_PORT};
use crate::definition::{MeshDefinition, PodSpec, PodlessRoute, Sysctl, VirtualIp};
use crate::isolation::{Netns, run_with_input};
use crate::run::Run;

/// The netfilter mark of the packets that `PodlessRoute::Late` drops. The routing table that drops them has the same
/// number.
const LOST_MARK: u32 = 101;

/// The address family of a mesh.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Family {
    V4,
    V6,
}

impl Family {
    /// Returns a link-local address with its flags for `ip address add`, and without them. Number 1 is the default
    /// gateway of every pod: the node's end of each veth pair has this address.
    fn link_address(self, number: usize) -> (String, String) {
        match self {
            Family::V4 => (format!("169.254.1.{number}/32"), format!("169.254.1.{number}")),
            Family::V6 => (format!("fe80::{number}/64 nodad"), format!("fe80::{number}")),
        }
    }

    /// Returns the end of a command that adds a route through a link-local address.
    fn via(self, number: usize, link: &str) -> String {
        format!("via {} dev {link}{}", self.link_address(number).1, if self == Family::V4 { " onlink" } else { "" })
    }

    fn run_ip(self, batch: &[String]) -> Result<()> {
        run_with_input(Command::new("ip").args((self == Family::V6).then_some("-6")).args(["-batch", "-"]), batch)
    }

    /// Loads iptables rules. Each table is replaced in one transaction.
    fn load_iptables(self, netns: &Netns, rules: &[String]) -> Result<()> {
        let program = if self == Family::V4 { "iptables-restore" } else { "ip6tables-restore" };
        let mut command = netns.users.as_ref().map_or_else(|| Command::new(program), |users| users.command(program));
        run_with_input(&mut command, rules)
    }

    /// Returns the kernel settings of a node.
    ///
    /// Every call to an unreachable address must get an ICMP error, even if such calls follow each other closely. But
    /// IPv4 has two rate limits for these errors, and `icmp_ratelimit = 0` turns off only one of them. ICMP errors and
    /// ICMP redirects both count towards the other limit. So turn off redirects, to allow as many errors as possible.
    fn node_settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Family::V4 => &[
                ("ipv4/conf/all/send_redirects", "0"),
                ("ipv4/conf/default/send_redirects", "0"),
                ("ipv4/icmp_ratelimit", "0"),
                ("ipv4/ip_forward", "1"),
            ],
            Family::V6 => &[("ipv6/icmp/ratelimit", "0"), ("ipv6/conf/all/forwarding", "1")],
        }
    }
}

/// The network namespaces of the nodes, by their names.
type NodeNamespaces = BTreeMap<String, Netns>;

/// Creates the network namespaces of the nodes and of the pods. Returns the nodes' namespaces, and one namespace for
/// each pod in the order of `definition.cluster.pods`. A pod with `hostNetwork` gets its node's namespace.
pub(crate) fn create_network(run: &Run, definition: &MeshDefinition) -> Result<(NodeNamespaces, Vec<Netns>)> {
    let all_pods = &definition.cluster.pods;
    let family = if all_pods.iter().any(|pod| pod.ip.is_ipv6()) { Family::V6 } else { Family::V4 };
    let pods: Vec<&PodSpec> = all_pods.iter().filter(|pod| !pod.host_network).collect();
    let node_names = definition.cluster.nodes();
    let name_of = |pod: &PodSpec| run.netns_name(&pod.name.dotted());
    let mut names: Vec<_> = node_names.iter().map(|node| run.netns_name(node)).collect();
    names.extend(pods.iter().filter(|pod| !pod.has_own_users).map(|pod| name_of(pod)));
    let mut created = Netns::create_all(&names)?.into_iter();
    let nodes: NodeNamespaces = node_names.into_iter().map(str::to_owned).zip(&mut created).collect();
    let namespaces = (0..).zip(&pods).map(|(number, pod)| {
        if pod.has_own_users {
            return Netns::create_with_users(run.folder(), name_of(pod), number);
        }
        created.next().context("a pod without a network namespace")
    });
    let namespaces: Vec<Netns> = namespaces.collect::<Result<_>>()?;

    for (number, (node, node_netns)) in nodes.iter().enumerate() {
        let node_ip = all_pods.iter().find(|pod| pod.host_network && pod.node == *node).map(|pod| pod.ip);
        let mut batch = vec!["link set lo up".to_owned()];
        batch.extend(node_ip.map(|ip| format!("address add {ip} dev lo")));
        let (mut own_pods, mut links) = (Vec::new(), Vec::new());
        for (at, (pod, netns)) in pods.iter().zip(&namespaces).enumerate().filter(|(_, (pod, _))| pod.node == *node) {
            batch.extend(node_commands(family, pod, node_ip, netns, &run.link_name(at)));
            own_pods.push(*pod);
            links.push(run.link_name(at));
        }
        batch.extend(commands_between_nodes(family, number, &nodes, all_pods));
        batch.extend(definition.routes.iter().flat_map(|(ip, route)| podless_route_commands(*ip, *route, &links)));
        node_netns.run_inside(|| {
            for (name, value) in family.node_settings() {
                let path = format!("/proc/sys/net/{name}");
                fs::write(&path, value).with_context(|| format!("cannot write {path}"))?;
            }
            family.run_ip(&batch)?;
            family.load_iptables(node_netns, &address_rules(&definition.cluster.virtual_ips, &own_pods))?;
            family.load_iptables(node_netns, &netfilter_rules(&definition.routes))
        })?;
    }

    thread::scope(|scope| {
        let pods = pods.iter().zip(&namespaces);
        let setups: Vec<_> = pods
            .map(|(pod, netns)| scope.spawn(move || netns.run_inside(|| configure_pod(family, pod, netns))))
            .collect();
        setups.into_iter().try_for_each(|setup| setup.join().unwrap_or_else(|_| Err(anyhow!("panic"))))
    })?;
    let mut pod_namespaces = namespaces.into_iter();
    let netns_of = |pod: &PodSpec| if pod.host_network { nodes.get(&pod.node).cloned() } else { pod_namespaces.next() };
    let of_pods = all_pods.iter().filter_map(netns_of).collect();
    Ok((nodes, of_pods))
}

/// Returns the `ip` commands that connect the node number `own` to each other node, and route to its pods. The node
/// with the lower number creates their veth pair.
fn commands_between_nodes(family: Family, own: usize, nodes: &NodeNamespaces, pods: &[PodSpec]) -> Vec<String> {
    const FIRST_ADDRESS: usize = 10;
    let mut batch = Vec::new();
    for (other, (name, netns)) in nodes.iter().enumerate().filter(|(other, _)| *other != own) {
        let link = format!("node{other}");
        if own < other {
            batch.push(format!("link add {link} type veth peer name node{own} netns {}", netns.name()));
        }
        batch.push(format!("address add {} dev {link}", family.link_address(FIRST_ADDRESS + own).0));
        batch.push(format!("link set {link} up"));
        let via = family.via(FIRST_ADDRESS + other, &link);
        batch.extend(pods.iter().filter(|pod| pod.node == *name).map(|pod| format!("route replace {} {via}", pod.ip)));
    }
    batch
}

/// Blocks the tunnels from one pod to another, like a NetworkPolicy that forbids the port of HBONE.
pub(crate) fn block_tunnels(node: &Netns, from: IpAddr, to: IpAddr, action: BlockAction) -> Result<()> {
    let target = match action {
        BlockAction::Drop => "DROP",
        BlockAction::Reject => "REJECT",
    };
    let rule = format!("-A FORWARD -s {from}/32 -d {to}/32 -p tcp --dport {HBONE_PORT} -j {target}");
    let rules = ["*filter".to_owned(), rule, "COMMIT".to_owned()];
    node.run_inside(|| run_with_input(Command::new("iptables-restore").arg("--noflush"), &rules))
}

/// Returns the `ip` commands that connect a pod to the node. `node_ip` is the source address of connections from the
/// node to the pod.
fn node_commands(family: Family, pod: &PodSpec, node_ip: Option<IpAddr>, netns: &Netns, link: &str) -> [String; 4] {
    let PodSpec { ip, .. } = pod;
    let source = node_ip.map_or_default(|ip| format!(" src {ip}"));
    [
        format!("link add {link} type veth peer name eth0 netns {}", netns.name()),
        format!("address add {} dev {link}", family.link_address(1).0),
        format!("link set {link} up"),
        format!("route add {ip} dev {link}{source}"),
    ]
}

/// Returns the `ip` commands for an address without a pod. `PodlessRoute::None` needs no command, because the node has
/// no default route.
fn podless_route_commands(ip: IpAddr, route: PodlessRoute, links: &[String]) -> Vec<String> {
    match route {
        PodlessRoute::Blackhole => vec![format!("route add blackhole {ip}")],
        PodlessRoute::Unreachable => vec![format!("route add unreachable {ip}")],
        PodlessRoute::Refused => vec![format!("route add local {ip} dev lo")],
        // `netfilter_rules` drops the packets in the chain FORWARD. Only packets with a route reach this chain, so add
        // a route. The route's link does not matter, because the packets are dropped before they reach it.
        PodlessRoute::Filtered => links.iter().take(1).map(|link| format!("route add {ip} dev {link}")).collect(),
        // The first SYN must be lost, and the second must get an ICMP error. For this, `netfilter_rules` marks the
        // first, third, fifth packet and so on. Marked packets take the `blackhole` route, and the others take the
        // `unreachable` route.
        PodlessRoute::Late => vec![
            format!("route add unreachable {ip}"),
            format!("route add blackhole {ip} table {LOST_MARK}"),
            format!("rule add to {ip} fwmark {LOST_MARK} lookup {LOST_MARK}"),
        ],
        PodlessRoute::None => Vec::new(),
    }
}

/// Returns the netfilter rules for addresses without a pod.
fn netfilter_rules(routes: &BTreeMap<IpAddr, PodlessRoute>) -> Vec<String> {
    let addresses_with =
        |wanted: PodlessRoute| routes.iter().filter(move |(_, route)| **route == wanted).map(|(ip, _)| ip);
    let mut rules = vec!["*mangle".to_owned()];
    let every_other = "-m statistic --mode nth --every 2 --packet 0";
    rules.extend(
        addresses_with(PodlessRoute::Late)
            .map(|ip| format!("-A PREROUTING -d {ip} {every_other} -j MARK --set-mark {LOST_MARK}")),
    );
    rules.extend(["COMMIT", "*filter"].map(str::to_owned));
    rules.extend(addresses_with(PodlessRoute::Filtered).map(|ip| format!("-A FORWARD -d {ip} -p tcp -j DROP")));
    rules.push("COMMIT".to_owned());
    rules
}

/// Sets up addresses, routes, kernel settings and capture rules inside a pod.
fn configure_pod(family: Family, pod: &PodSpec, netns: &Netns) -> Result<()> {
    let is_ipv6 = family == Family::V6;
    family.run_ip(&[
        "link set lo up".to_owned(),
        format!("address add {} dev eth0{}", pod.ip, if is_ipv6 { " nodad" } else { "" }),
        "link set eth0 up".to_owned(),
        format!("route add default {}", family.via(1, "eth0")),
    ])?;
    for Sysctl { name, value } in &pod.sysctls {
        let path = Path::new("/proc/sys").join(name.replace('.', "/"));
        fs::write(&path, value).with_context(|| format!("cannot set {name} to {value:?}"))?;
    }
    if pod.ambient {
        family.run_ip(&capture::ambient_routes())?;
        return family.load_iptables(netns, &capture::ambient_rules());
    }
    let Some(settings) = &pod.capture else { return Ok(()) };
    if is_ipv6 {
        // Unlike 127.0.0.6, this address of the proxy does not exist by itself. `istio-init` adds it too.
        family.run_ip(&["address add ::6 dev lo nodad".to_owned()])?;
    }
    if settings.is_tproxy {
        family.run_ip(&capture::tproxy_routes())?;
    }
    family.load_iptables(netns, &capture::sidecar_rules(settings, is_ipv6))
}

/// Returns the node's nat table. The table translates a Service's address to one of the Service's ready endpoints. If
/// the node itself connects to an ambient pod, the table also changes the source address, as istio-cni does.
///
/// Endpoints take turns, so that every run is the same. kube-proxy itself chooses at random.
fn address_rules(virtual_ips: &[VirtualIp], pods: &[&PodSpec]) -> Vec<String> {
    let mut rules = vec!["*nat".to_owned()];
    for VirtualIp { address, endpoints } in virtual_ips {
        let (ip, port) = (address.ip(), address.port());
        for (at, endpoint) in endpoints.iter().enumerate() {
            let remaining = endpoints.len() - at;
            let condition = match remaining {
                1 => String::new(),
                _ => format!(" -m statistic --mode nth --every {remaining} --packet 0"),
            };
            rules.push(format!(
                "-A PREROUTING -d {ip} -p tcp --dport {port}{condition} -j DNAT --to-destination {endpoint}"
            ));
        }
    }
    rules.extend(pods.iter().filter(|pod| pod.ambient).map(|pod| capture::ambient_node_rule(pod.ip)));
    rules.push("COMMIT".to_owned());
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_endpoint_gets_an_equal_share() {
        let endpoints = ["10.244.1.30:8080", "10.244.1.31:8080", "10.244.1.32:8080"];
        let endpoints = endpoints.map(|endpoint| endpoint.parse().unwrap()).to_vec();
        let rules = address_rules(&[VirtualIp { address: "10.96.0.10:80".parse().unwrap(), endpoints }], &[]);
        let to = "-A PREROUTING -d 10.96.0.10 -p tcp --dport 80";
        assert_eq!(
            rules,
            [
                "*nat".to_owned(),
                format!("{to} -m statistic --mode nth --every 3 --packet 0 -j DNAT --to-destination 10.244.1.30:8080"),
                format!("{to} -m statistic --mode nth --every 2 --packet 0 -j DNAT --to-destination 10.244.1.31:8080"),
                format!("{to} -j DNAT --to-destination 10.244.1.32:8080"),
                "COMMIT".to_owned(),
            ]
        );
    }
}
