//! `mesh-tracer relay`: passes requests from stdin to the daemon's socket, and the answers to stdout.
//!
//! Commands with `--all-nodes` start `relay` in the pod of each daemon, through the same API as `kubectl exec`.

use crate::client::socket_error;
use std::io::{BufRead, Write};
use std::path::Path;
use tracer_program::exit::CommandError;

/// Runs until the command that started `relay` closes `input`, or until the end of the answer to a request without `STAY`.
#[cfg(unix)]
pub fn relay(
    socket: &Path,
    mut input: impl BufRead + Send + 'static,
    output: &mut impl Write,
) -> Result<(), CommandError> {
    use crate::client::idle_relays::{ANSWER_END, MAX_STAY, STAY};
    use std::io::Read;
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;
    use std::thread;
    use tracer_api::Request;

    loop {
        let mut request = String::new();
        let read = (&mut input).take(Request::LONGEST).read_line(&mut request);
        read.map_err(|error| CommandError::input(anyhow::anyhow!("cannot read a request from stdin: {error}")))?;
        let connect = || {
            let mut daemon = UnixStream::connect(socket)?;
            daemon.write_all(request.as_bytes())?;
            Ok((daemon.try_clone()?, daemon))
        };
        let (connection, mut daemon) = connect().map_err(|error| socket_error(socket, &error))?;
        let stays = request.starts_with(STAY) && request.ends_with('\n');
        let (sender, next) = std::sync::mpsc::sync_channel(1);
        // The command closes `input` when it needs no more lines. This thread then closes the connection to the daemon,
        // which makes `io::copy` return.
        thread::spawn(move || {
            while let Ok(length @ 1..) = input.fill_buf().map(<[u8]>::len) {
                if stays {
                    return drop(sender.send(input));
                }
                input.consume(length);
            }
            // This fails only if the daemon has closed the connection already.
            let _ = connection.shutdown(Shutdown::Both);
        });
        std::io::copy(&mut daemon, output).map_err(CommandError::output)?;
        if !stays {
            return output.flush().map_err(CommandError::output);
        }
        writeln!(output, "{ANSWER_END}").and_then(|()| output.flush()).map_err(CommandError::output)?;
        let Ok(rest) = next.recv_timeout(MAX_STAY) else { return Ok(()) };
        input = rest;
    }
}

/// Fails, because no daemon runs on this system.
#[cfg(not(unix))]
pub fn relay(socket: &Path, _input: impl BufRead, _output: &mut impl Write) -> Result<(), CommandError> {
    Err(socket_error(socket, &std::io::ErrorKind::Unsupported.into()))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use std::io::BufReader;
    use std::os::unix::net::{UnixListener, UnixStream};

    #[test]
    fn stays_only_on_request_and_marks_the_end_of_each_such_answer() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        std::thread::spawn(move || {
            for (stream, answer) in listener.incoming().zip(["one\ntwo\n", "cut", "last\n", "unasked\n"]) {
                let mut stream = BufReader::new(stream.unwrap());
                stream.read_line(&mut String::new()).unwrap();
                stream.get_mut().write_all(answer.as_bytes()).unwrap();
            }
        });
        let ((mut client, input), mut output) = (UnixStream::pair().unwrap(), Vec::new());
        client.write_all(b"\r1\n\r2\n3\n4\n").unwrap();
        relay(&socket, BufReader::new(input), &mut output).unwrap();
        assert_eq!(output, b"one\ntwo\n\x04\ncut\x04\nlast\n");
    }

    #[test]
    fn ends_with_its_input_although_the_daemon_hangs() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let (_listener, mut output) = (UnixListener::bind(&socket).unwrap(), Vec::new());
        relay(&socket, &b"\r1\n"[..], &mut output).unwrap();
        assert_eq!(output, b"\x04\n");
    }
}
