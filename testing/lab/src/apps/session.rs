//! A client that sends several requests on one connection, as real applications do. The demo runs it in a pod.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::Args;

use super::token_payload;
use crate::clock;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub struct SessionArgs {
    to: SocketAddr,
    /// Send HTTP/1.1 with this Host [default: bytes of an unknown protocol, which the server must echo]
    #[arg(long)]
    host: Option<String>,
    /// Run this many clients at once, each with its own connection
    #[arg(long, default_value_t = 1)]
    clients: usize,
    /// Send these requests. Each is a path, or the milliseconds of a pause
    steps: Vec<String>,
}

impl SessionArgs {
    /// Prints a line for each request: the HTTP status, `echo`, or `closed`.
    pub fn run(&self) -> Result<()> {
        thread::scope(|scope| {
            let clients: Vec<_> = (0..self.clients).map(|_| scope.spawn(|| self.follow_steps())).collect();
            clients.into_iter().try_for_each(|client| client.join().map_err(|_| anyhow!("a client panicked"))?)
        })
    }

    fn follow_steps(&self) -> Result<()> {
        let stream = TcpStream::connect_timeout(&self.to, TIMEOUT).context("cannot connect")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut stream = BufReader::new(stream);
        for step in &self.steps {
            if let Ok(milliseconds) = step.parse() {
                clock::sleep(Duration::from_millis(milliseconds));
                continue;
            }
            let answer = match &self.host {
                Some(host) => request_status(&mut stream, host, step),
                None => request_echo(&mut stream),
            };
            println!("{}", answer.as_deref().unwrap_or("closed"));
        }
        Ok(())
    }
}

pub(super) fn request_status(stream: &mut BufReader<TcpStream>, host: &str, path: &str) -> Option<String> {
    stream.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).ok()?;
    let head: Vec<_> = stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())?;
    stream.read_exact(&mut vec![0; length]).ok()?;
    head.first()?.split(' ').nth(1).map(str::to_owned)
}

pub(super) fn request_echo(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut payload = token_payload(0);
    stream.get_mut().write_all(&payload).ok()?;
    stream.read_exact(&mut payload).ok().map(|()| "echo".to_owned())
}
