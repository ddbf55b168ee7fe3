//! The HTTP routes of `mesh-tracer page`.

use crate::transcript::{Statements, describe_lines};
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Starts a page for the daemon at `socket`, and sends it one request: `GET /PATH`, or `POST /PATH FILE` with a file of
/// the release. Returns the status, the content type and the statements about the first line of the body.
pub(crate) fn ask_page(socket: &Path, release: &Path, request: &str) -> Statements {
    let mut words = request.split(' ');
    let (method, path) = (words.next().unwrap(), words.next().unwrap());
    let body = words.next().map_or_default(|name| fs::read_to_string(release.join(name)).unwrap());
    let mut page = Command::new(tracer_tests::mesh_tracer());
    let mut page = page.args(["page", "--socket"]).arg(socket).env_clear().stdout(Stdio::piped()).spawn().unwrap();
    let mut url = String::new();
    let printed = BufReader::new(page.stdout.take().unwrap()).read_line(&mut url);
    let response = printed.and_then(|_| send_request(url.trim_end(), method, path, &body));
    page.kill().unwrap();
    page.wait().unwrap();
    let (head, line) = response.unwrap_or_else(|error| panic!("page {request}: {error}"));
    let mut statements = describe_lines(&line);
    statements.insert(format!("status {}", head[0].split(' ').nth(1).unwrap()));
    statements.extend(head.into_iter().filter(|header| header.starts_with("content-type: ")));
    statements
}

/// Returns the head of the response, and only the first line of its body, because the body of `/flows` never ends.
fn send_request(url: &str, method: &str, path: &str, body: &str) -> io::Result<(Vec<String>, String)> {
    let parts = url.trim_start_matches("http://").trim_end_matches('/').split_once('/');
    let (address, secret) = parts.ok_or_else(|| io::Error::other(format!("{url:?} is not the URL of a page")))?;
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    // A response to HTTP/1.0 has no chunks.
    write!(
        stream,
        "{method} /{secret}{path} HTTP/1.0\r\nhost: {address}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let mut lines = BufReader::new(stream).lines();
    let head =
        lines.by_ref().take_while(|line| !line.as_ref().is_ok_and(String::is_empty)).collect::<io::Result<_>>()?;
    Ok((head, lines.next().transpose()?.unwrap_or_default()))
}
