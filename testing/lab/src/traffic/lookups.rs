//! DNS look-ups that succeed, as glibc makes them: a new socket for each name of the search path, with a question for A
//! and one for AAAA. One thread is both the client and the server.

use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result};

use super::StreamResult;
use crate::clock;

const SERVER: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 53);
const DOMAINS: [&str; 3] = [".shop.svc.cluster.local", ".svc.cluster.local", ".cluster.local"];
const TYPES: [u8; 2] = [1, 28];
const NXDOMAIN: u8 = 3;
/// A record for 10.0.0.1, whose name points at the question.
const RECORD: [u8; 16] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4, 10, 0, 0, 1];

/// Looks up a Service of the client's namespace, or with `is_outside` a name that misses in each of the kubelet's
/// domains first. It needs a network namespace of its own, because it listens on port 53.
pub fn resolve_names(lookups: u32, is_outside: bool) -> Result<StreamResult> {
    let server = UdpSocket::bind(SERVER).context("cannot listen on port 53 of loopback")?;
    let names = if is_outside {
        DOMAINS.into_iter().chain([""]).map(|domain| format!("api.example.com{domain}")).collect()
    } else {
        vec![format!("web{}", DOMAINS[0])]
    };
    let (cpu_before, start) = (clock::cpu_time(), clock::now());
    for _ in 0..lookups {
        for (position, name) in names.iter().enumerate() {
            ask(&server, name, position + 1 == names.len()).context("cannot ask for a name")?;
        }
    }
    let (wall, cpu) = (Duration::from_nanos(clock::now() - start), clock::cpu_time().saturating_sub(cpu_before));
    Ok(StreamResult { messages: lookups.into(), bytes: 0, wall, cpu })
}

fn ask(server: &UdpSocket, name: &str, exists: bool) -> io::Result<()> {
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    client.connect(SERVER)?;
    let mut buffer = [0; 512];
    for kind in TYPES {
        let mut message = vec![0, kind, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            message.push(label.len() as u8);
            message.extend(label.bytes());
        }
        message.extend([0, 0, kind, 0, 1]);
        client.send(&message)?;
        let (_, from) = server.recv_from(&mut buffer)?;
        (message[2], message[3]) = (0x81, if exists { 0 } else { NXDOMAIN });
        if exists && kind == TYPES[0] {
            message[7] = 1;
            message.extend(RECORD);
        }
        server.send_to(&message, from)?;
        client.recv(&mut buffer)?;
    }
    Ok(())
}
