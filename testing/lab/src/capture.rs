//! The iptables rules that capture a pod's traffic: the rules of `istio-init` for a sidecar, or those of istio-cni for
//! ztunnel.

use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use ipnet::IpNet;

/// The port of ztunnel that receives the application's connections.
pub(crate) const OUTBOUND_PORT: u16 = 15001;
/// The port of ztunnel that receives plaintext for the pod.
pub(crate) const INBOUND_PORT: u16 = 15006;
/// The port of ztunnel that receives HBONE tunnels.
pub(crate) const HBONE_PORT: u16 = 15008;
/// The port of ztunnel's DNS server, on the loopback address only.
pub(crate) const DNS_PORT: u16 = 15053;
/// The mark that ztunnel sets on all its sockets (`DEFAULT_PACKET_MARK` in ztunnel's `src/config.rs`).
pub(crate) const SOCKET_MARK: u32 = 0x539;

/// A list of ports or address ranges, or all of them (`*`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Selection<T> {
    All,
    Only(Vec<T>),
}

/// The traffic that `istio-init` captures, as its arguments define it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CaptureSettings {
    /// Whether the mode for inbound connections is TPROXY, instead of REDIRECT.
    pub(crate) is_tproxy: bool,
    pub(crate) outbound_port: u16,
    pub(crate) inbound_port: u16,
    pub(crate) proxy_uid: u32,
    pub(crate) proxy_gid: u32,
    pub(crate) inbound_ports: Selection<u16>,
    pub(crate) excluded_inbound_ports: Vec<u16>,
    pub(crate) outbound_ranges: Selection<IpNet>,
    pub(crate) excluded_outbound_ranges: Vec<IpNet>,
    pub(crate) outbound_ports: Vec<u16>,
    pub(crate) excluded_outbound_ports: Vec<u16>,
}

/// The defaults of `istio-iptables`, the command that `istio-init` runs. Without arguments, it captures nothing.
impl Default for CaptureSettings {
    fn default() -> CaptureSettings {
        CaptureSettings {
            is_tproxy: false,
            outbound_port: 15001,
            inbound_port: 15006,
            proxy_uid: 1337,
            proxy_gid: 1337,
            inbound_ports: Selection::Only(Vec::new()),
            excluded_inbound_ports: Vec::new(),
            outbound_ranges: Selection::Only(Vec::new()),
            excluded_outbound_ranges: Vec::new(),
            outbound_ports: Vec::new(),
            excluded_outbound_ports: Vec::new(),
        }
    }
}

impl CaptureSettings {
    pub(crate) fn from_args(args: &[String]) -> Result<CaptureSettings> {
        let mut settings = CaptureSettings::default();
        let mut args = args.iter().map(String::as_str).filter(|arg| *arg != "istio-iptables" && !arg.starts_with("--"));
        while let Some(flag) = args.next() {
            let value = args.next().with_context(|| format!("{flag} has no value"))?;
            settings.set(flag, value).with_context(|| format!("{flag} {value:?}"))?;
        }
        Ok(settings)
    }

    fn set(&mut self, flag: &str, value: &str) -> Result<()> {
        match flag {
            "-p" => self.outbound_port = value.parse()?,
            "-z" => self.inbound_port = value.parse()?,
            "-u" => self.proxy_uid = value.parse()?,
            "-g" => self.proxy_gid = value.parse()?,
            "-m" if matches!(value, "REDIRECT" | "TPROXY") => self.is_tproxy = value == "TPROXY",
            "-m" => bail!("the lab captures only in the modes REDIRECT and TPROXY"),
            "-b" => self.inbound_ports = parse_selection(value)?,
            "-d" => self.excluded_inbound_ports = parse_list(value)?,
            "-i" => self.outbound_ranges = parse_selection(value)?,
            "-x" => self.excluded_outbound_ranges = parse_list(value)?,
            "-q" => self.outbound_ports = parse_list(value)?,
            "-o" => self.excluded_outbound_ports = parse_list(value)?,
            _ => bail!("the lab does not know this argument of istio-init"),
        }
        Ok(())
    }
}

fn parse_selection<T: std::str::FromStr<Err: std::error::Error + Send + Sync + 'static>>(
    text: &str,
) -> Result<Selection<T>> {
    if text == "*" { Ok(Selection::All) } else { parse_list(text).map(Selection::Only) }
}

fn parse_list<T: std::str::FromStr<Err: std::error::Error + Send + Sync + 'static>>(text: &str) -> Result<Vec<T>> {
    text.split(',').filter(|part| !part.is_empty()).map(|part| Ok(part.parse()?)).collect()
}

/// The addresses of one family that the rules name.
#[derive(Clone, Copy)]
struct LoopbackRanges {
    localhost: &'static str,
    /// The address from which the proxy connects to the application.
    passthrough: &'static str,
}

/// Returns the tables that `istio-init` creates in a pod, with Istio's names for the chains.
pub(crate) fn sidecar_rules(capture: &CaptureSettings, is_ipv6: bool) -> Vec<String> {
    let (localhost, passthrough) = if is_ipv6 { ("::1/128", "::6/128") } else { ("127.0.0.1/32", "127.0.0.6/32") };
    let loopback = LoopbackRanges { localhost, passthrough };
    let mut rules = vec!["*nat".to_owned()];
    let chains = ["ISTIO_INBOUND", "ISTIO_IN_REDIRECT", "ISTIO_OUTPUT", "ISTIO_REDIRECT"];
    rules.extend(chains.map(|chain| format!(":{chain} - [0:0]")));
    rules.push(format!("-A ISTIO_IN_REDIRECT -p tcp -j REDIRECT --to-ports {}", capture.inbound_port));
    rules.push(format!("-A ISTIO_REDIRECT -p tcp -j REDIRECT --to-ports {}", capture.outbound_port));
    if !capture.is_tproxy {
        rules.push("-A PREROUTING -p tcp -j ISTIO_INBOUND".to_owned());
        rules.push("-A ISTIO_INBOUND -p tcp --dport 15008 -j RETURN".to_owned());
        rules.extend(inbound_rules(capture, &["-j ISTIO_IN_REDIRECT"]));
    }
    rules.push("-A OUTPUT -j ISTIO_OUTPUT".to_owned());
    rules.extend(outbound_rules(capture, loopback).into_iter().map(|rule| format!("-A ISTIO_OUTPUT {rule}")));
    rules.push("COMMIT".to_owned());
    if capture.is_tproxy {
        rules.extend(tproxy_rules(capture, loopback));
    }
    rules
}

/// Returns the rules of the chain `ISTIO_INBOUND` that apply the `actions` to each captured port.
fn inbound_rules(capture: &CaptureSettings, actions: &[&str]) -> Vec<String> {
    let rule = |ports: &str, action: &str| format!("-A ISTIO_INBOUND -p tcp {ports}{action}");
    let capturing = |ports: String| actions.iter().map(move |action| rule(&ports, action));
    match &capture.inbound_ports {
        Selection::All => {
            let excluded = capture.excluded_inbound_ports.iter();
            excluded
                .map(|port| rule(&format!("--dport {port} "), "-j RETURN"))
                .chain(capturing(String::new()))
                .collect()
        }
        Selection::Only(ports) => ports.iter().flat_map(|port| capturing(format!("--dport {port} "))).collect(),
    }
}

/// The mark of the packets that the mode TPROXY delivers to the proxy, and of the proxy's sockets to the application.
const TPROXY_MARK: u32 = 1337;

/// Returns the arguments of the `ip` commands that deliver marked packets inside the pod.
pub(crate) fn tproxy_routes() -> [String; 2] {
    [format!("rule add fwmark {TPROXY_MARK} lookup 133"), "route add local default dev lo table 133".to_owned()]
}

/// Returns the mangle table of the mode TPROXY (`tproxy.golden` in Istio's `tools/istio-iptables`).
fn tproxy_rules(capture: &CaptureSettings, LoopbackRanges { localhost, passthrough }: LoopbackRanges) -> Vec<String> {
    let (port, marked) = (capture.inbound_port, format!("-m mark --mark {TPROXY_MARK}"));
    let mut rules = vec!["*mangle".to_owned()];
    rules.extend(["ISTIO_DIVERT", "ISTIO_TPROXY", "ISTIO_INBOUND"].map(|chain| format!(":{chain} - [0:0]")));
    rules.extend([
        format!("-A ISTIO_DIVERT -j MARK --set-mark {TPROXY_MARK}"),
        "-A ISTIO_DIVERT -j ACCEPT".to_owned(),
        format!("-A ISTIO_TPROXY ! -d {localhost} -p tcp -j TPROXY --tproxy-mark {TPROXY_MARK} --on-port {port}"),
        "-A PREROUTING -p tcp -j ISTIO_INBOUND".to_owned(),
        format!("-A PREROUTING -p tcp {marked} -j CONNMARK --save-mark"),
        format!("-A ISTIO_INBOUND -p tcp {marked} -j RETURN"),
        format!("-A ISTIO_INBOUND -p tcp -s {passthrough} -i lo -j RETURN"),
        "-A ISTIO_INBOUND -p tcp -i lo -m mark ! --mark 1338 -j RETURN".to_owned(),
        format!("-A OUTPUT -p tcp -o lo {marked} -j RETURN"),
    ]);
    rules.extend(inbound_rules(
        capture,
        &["-m conntrack --ctstate RELATED,ESTABLISHED -j ISTIO_DIVERT", "-j ISTIO_TPROXY"],
    ));
    for owner in [format!("--uid-owner {}", capture.proxy_uid), format!("--gid-owner {}", capture.proxy_gid)] {
        rules.push(format!("-A OUTPUT ! -d {localhost} -p tcp -o lo -m owner {owner} -j MARK --set-mark 1338"));
    }
    rules.push(format!("-A OUTPUT -p tcp -m connmark --mark {TPROXY_MARK} -j CONNMARK --restore-mark"));
    rules.push("COMMIT".to_owned());
    rules
}

fn outbound_rules(capture: &CaptureSettings, LoopbackRanges { localhost, passthrough }: LoopbackRanges) -> Vec<String> {
    let excluded = capture.excluded_outbound_ports.iter();
    let mut rules: Vec<_> = excluded.map(|port| format!("-p tcp --dport {port} -j RETURN")).collect();
    // The proxy connects to the application from 127.0.0.6. These connections are not captured.
    rules.push(format!("-o lo -s {passthrough} -j RETURN"));
    for owner in [format!("--uid-owner {}", capture.proxy_uid), format!("--gid-owner {}", capture.proxy_gid)] {
        // If the proxy connects to the pod's own address, the first rule redirects the connection to the proxy's
        // inbound listener. If the application connects to that address, the second rule skips the capture. The third
        // rule skips the capture for all other connections of the proxy.
        rules.push(format!("-o lo ! -d {localhost} -p tcp ! --dport 15008 -m owner {owner} -j ISTIO_IN_REDIRECT"));
        rules.push(format!("-o lo -m owner ! {owner} -j RETURN"));
        rules.push(format!("-m owner {owner} -j RETURN"));
    }
    rules.push(format!("-d {localhost} -j RETURN"));
    rules.extend(capture.excluded_outbound_ranges.iter().map(|range| format!("-d {range} -j RETURN")));
    rules.extend(capture.outbound_ports.iter().map(|port| format!("-p tcp --dport {port} -j ISTIO_REDIRECT")));
    match &capture.outbound_ranges {
        Selection::All => rules.push("-j ISTIO_REDIRECT".to_owned()),
        Selection::Only(ranges) => rules.extend(ranges.iter().map(|range| format!("-d {range} -j ISTIO_REDIRECT"))),
    }
    rules
}

/// The source address of connections from a node to its own ambient pods, such as the kubelet's probes. istio-cni sets
/// this address, so that the rules inside the pod can recognize these connections and let them bypass ztunnel.
const PROBE_ADDRESS: &str = "169.254.7.127";
/// The netfilter mark of connections that ztunnel opens. When ztunnel connects to the application, it uses the client's
/// IP as the source address. So the application's answers are addressed to the client. With this mark, the kernel
/// delivers the answers to ztunnel instead.
const CONNECTION_MARK: &str = "0x111/0xfff";

/// Returns the arguments of the `ip` commands that route the application's answers to ztunnel (see
/// [`CONNECTION_MARK`]).
pub(crate) fn ambient_routes() -> [String; 2] {
    [
        format!("rule add fwmark {CONNECTION_MARK} pref 32764 lookup 100"),
        "route add local 0.0.0.0/0 dev lo table 100".to_owned(),
    ]
}

/// Returns the rule that istio-cni sets on the node for an ambient pod (`AppendHostRules`). The rule changes the source
/// address of the node's own connections to [`PROBE_ADDRESS`]. `--socket-exists` selects these connections, because
/// forwarded connections have no socket in the node's network namespace.
pub(crate) fn ambient_node_rule(pod: IpAddr) -> String {
    format!("-A POSTROUTING -d {pod}/32 -p tcp -m owner --socket-exists -j SNAT --to-source {PROBE_ADDRESS}")
}

/// Returns the rules that istio-cni sets in an ambient pod (`cni/pkg/iptables/iptables.go`, `AppendInpodRules`).
///
/// They redirect TCP connections to the ztunnel that listens inside the pod. Exceptions are ztunnel's own connections,
/// the kubelet's probes and connections within the pod.
pub(crate) fn ambient_rules() -> Vec<String> {
    let ztunnel_mark = format!("{SOCKET_MARK:#x}/0xfff");
    let mut rules = vec!["*mangle".to_owned()];
    let chains =
        [":ISTIO_PRERT - [0:0]", ":ISTIO_OUTPUT - [0:0]", "-A PREROUTING -j ISTIO_PRERT", "-A OUTPUT -j ISTIO_OUTPUT"];
    rules.extend(chains.map(str::to_owned));
    rules.push(format!("-A ISTIO_PRERT -m mark --mark {ztunnel_mark} -j CONNMARK --set-xmark {CONNECTION_MARK}"));
    rules.push(format!("-A ISTIO_OUTPUT -m connmark --mark {CONNECTION_MARK} -j CONNMARK --restore-mark"));
    rules.push("COMMIT".to_owned());

    rules.push("*nat".to_owned());
    rules.extend(chains.map(str::to_owned));
    rules.push(format!("-A ISTIO_PRERT -s {PROBE_ADDRESS}/32 -p tcp -j ACCEPT"));
    let unmarked = format!("-p tcp -m mark ! --mark {ztunnel_mark}");
    rules.push(format!(
        "-A ISTIO_PRERT ! -d 127.0.0.1/32 {unmarked} -m tcp ! --dport {HBONE_PORT} -j REDIRECT --to-ports {INBOUND_PORT}"
    ));
    rules.push(format!("-A ISTIO_OUTPUT -d {PROBE_ADDRESS}/32 -p tcp -j ACCEPT"));
    rules.push(format!(
        "-A ISTIO_OUTPUT ! -d 127.0.0.1/32 {unmarked} -m tcp --dport 53 -j REDIRECT --to-ports {DNS_PORT}"
    ));
    rules.push(format!("-A ISTIO_OUTPUT -p tcp -m mark --mark {CONNECTION_MARK} -j ACCEPT"));
    rules.push("-A ISTIO_OUTPUT ! -d 127.0.0.1/32 -o lo -j ACCEPT".to_owned());
    rules.push(format!("-A ISTIO_OUTPUT ! -d 127.0.0.1/32 {unmarked} -j REDIRECT --to-ports {OUTBOUND_PORT}"));
    rules.push("COMMIT".to_owned());
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_an_unknown_mode() {
        let error = CaptureSettings::from_args(&["-m".to_owned(), "NONE".to_owned()]).unwrap_err();
        assert_eq!(format!("{error:#}"), "-m \"NONE\": the lab captures only in the modes REDIRECT and TPROXY");
    }

    fn rules_for(args: &str) -> Vec<String> {
        let args: Vec<_> = args.split(' ').map(str::to_owned).collect();
        sidecar_rules(&CaptureSettings::from_args(&args).unwrap(), false)
    }

    fn rules_of<'a>(chain: &str, rules: &'a [String]) -> Vec<&'a str> {
        let head = format!("-A {chain} ");
        rules.iter().filter_map(|rule| rule.strip_prefix(&head)).collect()
    }

    #[test]
    fn captures_everything_except_the_proxys_ports_and_traffic() {
        let rules =
            rules_for("istio-iptables -p 15001 -z 15006 -u 1337 -m REDIRECT -i * -x  -b * -d 15090,15021 --log=x");
        assert_eq!(
            rules_of("ISTIO_INBOUND", &rules),
            [
                "-p tcp --dport 15008 -j RETURN",
                "-p tcp --dport 15090 -j RETURN",
                "-p tcp --dport 15021 -j RETURN",
                "-p tcp -j ISTIO_IN_REDIRECT",
            ]
        );
        assert_eq!(
            rules_of("ISTIO_OUTPUT", &rules),
            [
                "-o lo -s 127.0.0.6/32 -j RETURN",
                "-o lo ! -d 127.0.0.1/32 -p tcp ! --dport 15008 -m owner --uid-owner 1337 -j ISTIO_IN_REDIRECT",
                "-o lo -m owner ! --uid-owner 1337 -j RETURN",
                "-m owner --uid-owner 1337 -j RETURN",
                "-o lo ! -d 127.0.0.1/32 -p tcp ! --dport 15008 -m owner --gid-owner 1337 -j ISTIO_IN_REDIRECT",
                "-o lo -m owner ! --gid-owner 1337 -j RETURN",
                "-m owner --gid-owner 1337 -j RETURN",
                "-d 127.0.0.1/32 -j RETURN",
                "-j ISTIO_REDIRECT",
            ]
        );
    }

    #[test]
    fn lists_limit_what_is_captured() {
        let rules = rules_for("-b 8080,9090 -d 1 -i 10.0.0.0/8 -x 10.9.0.0/16 -q 5432 -o 443");
        assert_eq!(
            rules_of("ISTIO_INBOUND", &rules),
            [
                "-p tcp --dport 15008 -j RETURN",
                "-p tcp --dport 8080 -j ISTIO_IN_REDIRECT",
                "-p tcp --dport 9090 -j ISTIO_IN_REDIRECT",
            ]
        );
        let output = rules_of("ISTIO_OUTPUT", &rules);
        assert_eq!(output.first(), Some(&"-p tcp --dport 443 -j RETURN"));
        assert_eq!(
            output[output.len() - 3..],
            ["-d 10.9.0.0/16 -j RETURN", "-p tcp --dport 5432 -j ISTIO_REDIRECT", "-d 10.0.0.0/8 -j ISTIO_REDIRECT"]
        );
    }
}
