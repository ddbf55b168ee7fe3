//! Requests on kept-alive connections between two local addresses, for the benchmarks `failures` and `gateway`.
//!
//! One thread is both the client and the server, so each request and each response is exactly one packet.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use socket2::{Domain, Socket, Type};

use super::{MESSAGE_SIZE, StreamResult, raise_open_files};
use crate::clock;

#[derive(Args)]
pub struct KeepAliveArgs {
    /// Connect from this local address
    #[arg(long)]
    client: Ipv4Addr,
    /// Connect from this many consecutive addresses in turn
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// Listen on this local address
    #[arg(long)]
    server: Ipv4Addr,
    /// Listen on this port [default: any]
    #[arg(long)]
    port: Option<u16>,
    /// Answer as an ingress gateway does, and let the connections ask for this many hosts in turn
    #[arg(long, conflicts_with = "opaque", value_parser = clap::value_parser!(u32).range(1..))]
    gateway_hosts: Option<u32>,
    /// Open this many connections. The first request of each succeeds
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    connections: u32,
    /// Send this many further requests, on the connections in turn
    #[arg(long, default_value_t = 0)]
    requests: u64,
    /// Answer the further requests with this status
    #[arg(long, default_value_t = 200)]
    status: u16,
    /// Send this many requests per second [default: as many as possible]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Send bytes of an unknown protocol instead of HTTP/1
    #[arg(long, conflicts_with = "status")]
    opaque: bool,
    /// Keep the connections open until stdin ends
    #[arg(long)]
    hold: bool,
}

impl KeepAliveArgs {
    /// Sends the requests, and prints the cost of all but the first ones as JSON.
    pub fn run(self) -> Result<()> {
        raise_open_files()?;
        let listener = TcpListener::bind((self.server, self.port.unwrap_or_default())).context("cannot listen")?;
        let [success, response] = [200, self.status].map(|status| self.response(status));
        let mut connections = Vec::new();
        let opening = clock::now();
        for number in 0..self.connections {
            // A gateway's clients arrive one by one, as their later requests do.
            if let Some(rate) = self.rate.filter(|_| self.gateway_hosts.is_some()) {
                clock::sleep_until(opening + u64::from(number) * 1_000_000_000 / rate);
            }
            let client = Ipv4Addr::from_bits(self.client.to_bits() + number % self.clients);
            let (mut ends, request) = (connect(client, &listener).context("cannot connect")?, self.request(number));
            exchange(&mut ends, &request, &success)?;
            connections.push((ends, request));
        }
        let (cpu, start) = (clock::cpu_time(), clock::now());
        for (number, index) in (0..self.requests).zip((0..connections.len()).cycle()) {
            // Sleep once a millisecond, because a sleep before every request would cost more than the request.
            if let Some(rate) = self.rate.filter(|rate| number % (rate / 1000).max(1) == 0) {
                clock::sleep_until(start + number * 1_000_000_000 / rate);
            }
            let (ends, request) = &mut connections[index];
            exchange(ends, request, &response)?;
        }
        let result = StreamResult {
            messages: self.requests,
            bytes: self.requests * (self.request(0).len() + response.len()) as u64,
            wall: Duration::from_nanos(clock::now() - start),
            cpu: clock::cpu_time().saturating_sub(cpu),
        };
        println!("{}", serde_json::to_string(&result)?);
        if self.hold {
            io::copy(&mut io::stdin(), &mut io::sink())?;
        }
        Ok(())
    }

    /// Returns the request of the connection with this number.
    fn request(&self, number: u32) -> Vec<u8> {
        if self.opaque {
            return vec![1; MESSAGE_SIZE];
        }
        let host = self.gateway_hosts.map_or("shop".to_owned(), |hosts| format!("site-{}.example", number % hosts));
        format!("GET /items/1 HTTP/1.1\r\nhost: {host}\r\nuser-agent: tracer-lab\r\naccept: */*\r\n\r\n").into()
    }

    fn response(&self, status: u16) -> Vec<u8> {
        let filler = ".".repeat(64);
        let (headers, body) = match (self.gateway_hosts, status) {
            _ if self.opaque => return vec![2; MESSAGE_SIZE],
            (None, _) => ("content-type: text/plain", &*filler),
            (Some(_), 404) => ("server: istio-envoy", ""),
            (Some(_), 503) => ("server: istio-envoy", "no healthy upstream"),
            (Some(_), _) => ("server: istio-envoy\r\nx-envoy-upstream-service-time: 1", &*filler),
        };
        format!("HTTP/1.1 {status} Status\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into()
    }
}

/// Returns the client's and the server's end of a new connection.
fn connect(from: Ipv4Addr, listener: &TcpListener) -> io::Result<[TcpStream; 2]> {
    let client = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    client.bind(&SocketAddr::from((from, 0)).into())?;
    client.connect(&listener.local_addr()?.into())?;
    let ends = [client.into(), listener.accept()?.0];
    ends.iter().try_for_each(|end: &TcpStream| end.set_nodelay(true))?;
    Ok(ends)
}

fn exchange([client, server]: &mut [TcpStream; 2], request: &[u8], response: &[u8]) -> io::Result<()> {
    let mut buffer = [0; 256];
    client.write_all(request)?;
    server.read_exact(&mut buffer[..request.len()])?;
    server.write_all(response)?;
    client.read_exact(&mut buffer[..response.len()])
}
