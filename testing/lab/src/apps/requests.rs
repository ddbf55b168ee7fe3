//! Healthy requests to an application of the lab at a steady rate, for the benchmark `mesh`.

use std::io::BufReader;
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use serde_json::json;

use super::session::{request_echo, request_status};
use crate::clock;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub struct RequestArgs {
    #[arg(long)]
    to: SocketAddr,
    /// Send HTTP/1.1 with this Host [default: bytes of an unknown protocol, which the server must echo]
    #[arg(long)]
    host: Option<String>,
    /// Send this many requests
    #[arg(long)]
    calls: u32,
    /// Begin this many requests per second
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Replace a connection after this many requests
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    per_connection: u32,
    /// Let this many clients take turns, each with its own connection
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
}

impl RequestArgs {
    /// Prints the time as JSON. Fails if a request does.
    pub fn run(&self) -> Result<()> {
        let began = clock::now();
        thread::scope(|scope| {
            let clients: Vec<_> =
                (0..self.clients).map(|client| scope.spawn(move || self.call(client, began))).collect();
            clients.into_iter().try_for_each(|client| client.join().map_err(|_| anyhow!("a client panicked"))?)
        })?;
        println!("{}", json!({ "failed": 0, "wall": Duration::from_nanos(clock::now() - began) }));
        Ok(())
    }

    fn call(&self, client: u32, began: u64) -> Result<()> {
        let numbers: Vec<_> = (client..self.calls).step_by(self.clients as usize).collect();
        for of_connection in numbers.chunks(self.per_connection as usize) {
            let mut connection = None;
            for number in of_connection {
                clock::sleep_until(began + u64::from(*number) * 1_000_000_000 / u64::from(self.rate));
                let stream = match &mut connection {
                    Some(stream) => stream,
                    None => connection.insert(self.connect()?),
                };
                let answer = match &self.host {
                    Some(host) => request_status(stream, host, "/"),
                    None => request_echo(stream),
                };
                ensure!(matches!(answer.as_deref(), Some("200" | "echo")), "request {number} got {answer:?}");
            }
        }
        Ok(())
    }

    fn connect(&self) -> Result<BufReader<TcpStream>> {
        let stream = TcpStream::connect(self.to).with_context(|| format!("cannot connect to {}", self.to))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(BufReader::new(stream))
    }
}
