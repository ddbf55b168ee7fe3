//! Fetches the page that a build of mesh-tracer serves, to compare it with that of another build.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::processes::ChildProcess;

/// Starts `page`, and returns the HTML at the address that it prints.
pub(crate) fn fetch_page(mut program: Command, tape: &str) -> Result<String> {
    program.args(["page", "--tape", tape]).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut process = ChildProcess::start(program)?;
    let mut url = String::new();
    let mut stdout = BufReader::new(process.child.stdout.take().context("stdout is not a pipe")?);
    stdout.read_line(&mut url).context("cannot read the output of `page`")?;
    let parts = url.trim().strip_prefix("http://").and_then(|rest| rest.split_once('/'));
    let (address, path) = parts.with_context(|| format!("`page` printed {url:?} instead of its address"))?;
    let mut connection = TcpStream::connect(address).context("cannot connect to `page`")?;
    connection.set_read_timeout(Some(Duration::from_mins(1)))?;
    connection.write_all(format!("GET /{path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    connection.read_to_string(&mut response).context("cannot read the answer of `page`")?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        _ => bail!("`page` answered {response:?}"),
    }
}
