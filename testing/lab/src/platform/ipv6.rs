//! Replaces each IPv4 address of a mesh by an IPv6 address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde_json::Value;

use super::MeshFiles;

pub(super) fn rewrite(MeshFiles { objects, apps, envoy, calls }: &mut MeshFiles) {
    for value in objects.iter_mut().chain([apps, envoy]) {
        rewrite_value(value, false);
    }
    for call in calls {
        if let IpAddr::V4(ip) = call.request.to.ip() {
            call.request.to.set_ip(convert(ip).into());
        }
        call.request.host = call.request.host.take().map(|host| rewrite_text(&host, true).unwrap_or(host));
        // With IPv6, a route of the type `unreachable` gives another errno, and the kernel also has a drop reason for it.
        if call.truth.causes == ["EHOSTUNREACH"] {
            call.truth.causes = vec!["IP_INNOROUTES".to_owned(), "ENETUNREACH".to_owned()];
        }
    }
}

/// `is_host` means that the value is an HTTP host, in which an address has brackets.
fn rewrite_value(value: &mut Value, is_host: bool) {
    match value {
        Value::String(text) => *text = rewrite_text(text, is_host).unwrap_or_else(|| text.clone()),
        Value::Array(items) => items.iter_mut().for_each(|item| rewrite_value(item, is_host)),
        Value::Object(fields) => {
            for (key, mut field) in std::mem::take(fields) {
                rewrite_value(&mut field, key == "domains");
                fields.insert(rewrite_text(&key, false).unwrap_or(key), field);
            }
        }
        _ => {}
    }
}

/// Returns `None` if the text is neither an IPv4 address, with or without a port, nor the name of that family.
fn rewrite_text(text: &str, is_host: bool) -> Option<String> {
    match (text.parse(), text.parse()) {
        (Ok(ip), _) if is_host => Some(format!("[{}]", convert(ip))),
        (Ok(ip), _) => Some(convert(ip).to_string()),
        (_, Ok(SocketAddr::V4(to))) => Some(format!("[{}]:{}", convert(*to.ip()), to.port())),
        _ => (text == "IPv4").then(|| "IPv6".to_owned()),
    }
}

fn convert(ip: Ipv4Addr) -> Ipv6Addr {
    match ip.octets().map(u16::from) {
        [0 | 127, 0, 0, last] => Ipv6Addr::new(0, 0, 0, 0, 0, 0, 0, last),
        [first, second, third, last] => Ipv6Addr::new(0xfd00, first, second, third, 0, 0, 0, last),
    }
}
