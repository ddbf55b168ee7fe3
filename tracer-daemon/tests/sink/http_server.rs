//! A small HTTP server. Each test chooses the answers.

use rcgen::{CertifiedKey, KeyPair};
use rustls::crypto::ring;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

pub(crate) struct HttpRequest {
    /// The request line and the headers in lower case.
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

/// Starts a server and returns its address. `respond` returns a whole response, or `None` to never answer.
pub(crate) fn serve(
    certificate: Option<&CertifiedKey<KeyPair>>,
    respond: impl Fn(HttpRequest) -> Option<Vec<u8>> + Clone + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let tls = certificate.map(tls_config);
    thread::spawn(move || {
        for stream in listener.incoming() {
            let (stream, tls, respond) = (stream.unwrap(), tls.clone(), respond.clone());
            // An error of a connection ends only the thread of this connection.
            thread::spawn(move || match tls {
                None => answer_requests(stream, &respond),
                Some(tls) => {
                    let connection = ServerConnection::new(tls).unwrap();
                    answer_requests(StreamOwned::<_, TcpStream>::new(connection, stream), &respond)
                }
            });
        }
    });
    address
}

pub(crate) fn response(status: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n{headers}\r\n", body.len());
    [head.as_bytes(), body].concat()
}

fn answer_requests(
    stream: impl Read + Write,
    respond: &impl Fn(HttpRequest) -> Option<Vec<u8>>,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let head = head.to_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body)?;
        match respond(HttpRequest { head, body }) {
            Some(response) => {
                stream.get_mut().write_all(&response)?;
                stream.get_mut().flush()?;
            }
            // Wait until the client closes the connection.
            None => return stream.read_to_end(&mut Vec::new()).map(drop),
        }
    }
}

fn tls_config(CertifiedKey { cert, signing_key }: &CertifiedKey<KeyPair>) -> Arc<ServerConfig> {
    let key = signing_key.serialize_der().try_into().unwrap();
    #[expect(deprecated, reason = "the workspace builds no other provider")]
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    Arc::new(config.with_single_cert(vec![cert.der().clone()], key).unwrap())
}
