//! The network of a mesh: a network namespace that routes between the pods and does the work of kube-proxy.
//!
//! This namespace stands for the node. It routes every packet, and no bridge connects the pods. A bridge would break
//! Services. The node translates a Service's address to a pod's address (DNAT), and must undo this translation in the
//! server's answer. Over a bridge, the answer would bypass the node's rules. The client would then get an answer from
//! the pod's address, although it connected to the Service's address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow};

use crate::call::BlockAction;
use crate::capture::{self, HBONE_PORT};
use crate::definition::{MeshDefinition, PodSpec, PodlessRoute, Sysctl, VirtualIp};
use crate::isolation::{Netns, run_with_input};
use crate::run::Run;

/// The default gateway of every pod. The node's end of each veth pair has this address.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);

/// The netfilter mark of the packets that `PodlessRoute::Late` drops. The routing table that drops them has the same
/// number.
const LOST_MARK: u32 = 101;

/// Creates the network namespaces of the node and of the pods. Returns the node's namespace, and one namespace for each
/// pod in the order of `definition.cluster.pods`. A pod with `hostNetwork` gets the node's namespace.
pub(crate) fn create_network(run: &Run, definition: &MeshDefinition) -> Result<(Netns, Vec<Netns>)> {
    let all_pods = &definition.cluster.pods;
    let node_ip = all_pods.iter().find(|pod| pod.host_network).map(|pod| pod.ip);
    let pods: Vec<&PodSpec> = all_pods.iter().filter(|pod| !pod.host_network).collect();
    let mut names = vec![run.node_netns_name()];
    names.extend(pods.iter().map(|pod| run.netns_name(&pod.name.dotted())));
    let mut namespaces = Netns::create_all(&names)?;
    let node = namespaces.remove(0);
    let links: Vec<_> = (0..pods.len()).map(|at| run.link_name(at)).collect();

    node.run_inside(|| {
        // Every call to an unreachable address must get an ICMP error, even if such calls follow each other closely.
        // But Linux has two rate limits for these errors, and `icmp_ratelimit = 0` turns off only one of them. ICMP
        // errors and ICMP redirects both count towards the other limit. So turn off redirects, to allow as many errors
        // as possible.
        for limit in ["conf/all/send_redirects", "conf/default/send_redirects", "icmp_ratelimit"] {
            let path = format!("/proc/sys/net/ipv4/{limit}");
            fs::write(&path, "0").with_context(|| format!("cannot write {path}"))?;
        }
        let mut batch = vec!["link set lo up".to_owned()];
        batch.extend(node_ip.map(|ip| format!("address add {ip}/32 dev lo")));
        for ((pod, netns), link) in pods.iter().zip(&namespaces).zip(&links) {
            batch.extend(node_commands(pod, node_ip, netns, link));
        }
        batch.extend(definition.routes.iter().flat_map(|(ip, route)| podless_route_commands(*ip, *route, &links)));
        run_with_input(Command::new("ip").args(["-batch", "-"]), &batch)?;
        fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("cannot turn on forwarding")?;
        load_iptables(&address_rules(&definition.cluster.virtual_ips, &pods))?;
        load_iptables(&netfilter_rules(&definition.routes))
    })?;

    thread::scope(|scope| {
        let pods = pods.iter().zip(&namespaces);
        let setups: Vec<_> =
            pods.map(|(pod, netns)| scope.spawn(move || netns.run_inside(|| configure_pod(pod)))).collect();
        setups.into_iter().try_for_each(|setup| setup.join().unwrap_or_else(|_| Err(anyhow!("panic"))))
    })?;
    let mut pod_namespaces = namespaces.into_iter();
    let netns_of = |pod: &PodSpec| if pod.host_network { Some(node.clone()) } else { pod_namespaces.next() };
    let of_pods = all_pods.iter().filter_map(netns_of).collect();
    Ok((node, of_pods))
}

/// Blocks the tunnels from one pod to another, like a NetworkPolicy that forbids the port of HBONE.
pub(crate) fn block_tunnels(node: &Netns, from: Ipv4Addr, to: IpAddr, action: BlockAction) -> Result<()> {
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
fn node_commands(pod: &PodSpec, node_ip: Option<Ipv4Addr>, netns: &Netns, link: &str) -> [String; 4] {
    let PodSpec { ip, .. } = pod;
    let source = node_ip.map(|ip| format!(" src {ip}")).unwrap_or_default();
    [
        format!("link add {link} type veth peer name eth0 netns {}", netns.name()),
        format!("address add {GATEWAY}/32 dev {link}"),
        format!("link set {link} up"),
        format!("route add {ip}/32 dev {link}{source}"),
    ]
}

/// Returns the `ip` commands for an address without a pod. `PodlessRoute::None` needs no command, because the node has
/// no default route.
fn podless_route_commands(ip: Ipv4Addr, route: PodlessRoute, links: &[String]) -> Vec<String> {
    match route {
        PodlessRoute::Blackhole => vec![format!("route add blackhole {ip}/32")],
        PodlessRoute::Unreachable => vec![format!("route add unreachable {ip}/32")],
        PodlessRoute::Refused => vec![format!("route add local {ip}/32 dev lo")],
        // `netfilter_rules` drops the packets in the chain FORWARD. Only packets with a route reach this chain, so add
        // a route. The route's link does not matter, because the packets are dropped before they reach it.
        PodlessRoute::Filtered => links.iter().take(1).map(|link| format!("route add {ip}/32 dev {link}")).collect(),
        // The first SYN must be lost, and the second must get an ICMP error. For this, `netfilter_rules` marks the
        // first, third, fifth packet and so on. Marked packets take the `blackhole` route, and the others take the
        // `unreachable` route.
        PodlessRoute::Late => vec![
            format!("route add unreachable {ip}/32"),
            format!("route add blackhole {ip}/32 table {LOST_MARK}"),
            format!("rule add to {ip}/32 fwmark {LOST_MARK} lookup {LOST_MARK}"),
        ],
        PodlessRoute::None => Vec::new(),
    }
}

/// Returns the netfilter rules for addresses without a pod.
fn netfilter_rules(routes: &BTreeMap<Ipv4Addr, PodlessRoute>) -> Vec<String> {
    let addresses_with =
        |wanted: PodlessRoute| routes.iter().filter(move |(_, route)| **route == wanted).map(|(ip, _)| ip);
    let mut rules = vec!["*mangle".to_owned()];
    let every_other = "-m statistic --mode nth --every 2 --packet 0";
    rules.extend(
        addresses_with(PodlessRoute::Late)
            .map(|ip| format!("-A PREROUTING -d {ip}/32 {every_other} -j MARK --set-mark {LOST_MARK}")),
    );
    rules.extend(["COMMIT", "*filter"].map(str::to_owned));
    rules.extend(addresses_with(PodlessRoute::Filtered).map(|ip| format!("-A FORWARD -d {ip}/32 -p tcp -j DROP")));
    rules.push("COMMIT".to_owned());
    rules
}

/// Sets up addresses, routes, kernel settings and capture rules inside a pod.
fn configure_pod(pod: &PodSpec) -> Result<()> {
    let batch = [
        "link set lo up".to_owned(),
        format!("address add {}/32 dev eth0", pod.ip),
        "link set eth0 up".to_owned(),
        format!("route add {GATEWAY}/32 dev eth0 scope link"),
        format!("route add default via {GATEWAY} dev eth0"),
    ];
    run_with_input(Command::new("ip").args(["-batch", "-"]), &batch)?;
    for Sysctl { name, value } in &pod.sysctls {
        let path = Path::new("/proc/sys").join(name.replace('.', "/"));
        fs::write(&path, value).with_context(|| format!("cannot set {name} to {value:?}"))?;
    }
    if pod.ambient {
        run_with_input(Command::new("ip").args(["-batch", "-"]), &capture::ambient_routes())?;
        return load_iptables(&capture::ambient_rules());
    }
    pod.capture.as_ref().map_or(Ok(()), |settings| load_iptables(&capture::sidecar_rules(settings)))
}

/// Loads iptables rules. Each table is replaced in one transaction.
fn load_iptables(rules: &[String]) -> Result<()> {
    run_with_input(&mut Command::new("iptables-restore"), rules)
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
                "-A PREROUTING -d {ip}/32 -p tcp --dport {port}{condition} -j DNAT --to-destination {endpoint}"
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
        let to = "-A PREROUTING -d 10.96.0.10/32 -p tcp --dport 80";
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
