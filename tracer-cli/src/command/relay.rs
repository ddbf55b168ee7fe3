//! `mesh-tracer relay`: passes one request from stdin to the daemon's socket, and the answer to stdout.
//!
//! Commands with `--all-nodes` start `relay` in the pod of each daemon, through the same API as `kubectl exec`.

use crate::client::socket_error;
use std::io::{BufRead, Write};
use std::path::Path;
use tracer_program::exit::CommandError;

/// Relays one request. Runs until the daemon's answer ends, or until the command that started `relay` closes `input`.
#[cfg(unix)]
pub fn relay(
    socket: &Path,
    mut input: impl BufRead + Send + 'static,
    output: &mut impl Write,
) -> Result<(), CommandError> {
    use std::io::Read;
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;
    use std::thread;
    use tracer_api::Request;

    let mut request = String::new();
    let read = (&mut input).take(Request::LONGEST).read_line(&mut request);
    read.map_err(|error| CommandError::input(anyhow::anyhow!("cannot read a request from stdin: {error}")))?;
    let connect = || {
        let mut daemon = UnixStream::connect(socket)?;
        daemon.write_all(request.as_bytes())?;
        Ok((daemon.try_clone()?, daemon))
    };
    let (connection, mut daemon) = connect().map_err(|error| socket_error(socket, &error))?;
    // The command that started `relay` closes `input` when it needs no more lines. The thread below waits for the end
    // of `input` and closes the connection to the daemon, which makes `io::copy` return. If the answer ends first, the
    // thread keeps waiting until the process exits.
    thread::spawn(move || {
        while input.fill_buf().is_ok_and(|rest| !rest.is_empty()) {
            let length = input.fill_buf().map_or(0, <[u8]>::len);
            input.consume(length);
        }
        // This fails only if the daemon has closed the connection already.
        let _ = connection.shutdown(Shutdown::Both);
    });
    std::io::copy(&mut daemon, output).map_err(CommandError::output)?;
    output.flush().map_err(CommandError::output)
}

/// Fails, because no daemon runs on this system.
#[cfg(not(unix))]
pub fn relay(socket: &Path, _input: impl BufRead, _output: &mut impl Write) -> Result<(), CommandError> {
    Err(socket_error(socket, &std::io::ErrorKind::Unsupported.into()))
}
