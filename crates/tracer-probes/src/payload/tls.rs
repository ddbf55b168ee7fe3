//! Parses TLS records: the names in a ClientHello, and whether the server answers with an alert.
//!
//! This parser is our own, because the existing TLS crates need complete messages. The probes read only the first
//! segment of a ClientHello, and only up to a limit, so the end of the message can be missing (trap 15 in
//! `docs/kernel.md`). With a post-quantum key share, a ClientHello has 1.5 to 2.2 kB.

use smallvec::SmallVec;
use tracer_engine::socket::{ClientHello, MAX_PROTOCOLS, Payload};
use tracer_istio::net::Name;

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const RECORD_HEADER: usize = 5;
const SERVER_NAME: u16 = 0;
const HOST_NAME: u8 = 0;
const ALPN: u16 = 16;

/// Parses a TLS record. Returns `None` for anything else.
pub(super) fn parse_tls(bytes: &[u8]) -> Option<Payload> {
    let (&[kind, 3, _, _, _], record) = bytes.split_first_chunk::<RECORD_HEADER>()? else { return None };
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    match kind {
        ALERT => Some(Payload::TlsAnswer { alert: true, length }),
        HANDSHAKE => match record.split_first()? {
            (&CLIENT_HELLO, rest) => Some(Payload::ClientHello(parse_client_hello(bytes, rest))),
            _ => Some(Payload::TlsAnswer { alert: false, length }),
        },
        _ => None,
    }
}

/// Parses a ClientHello. `record` begins at the header of the TLS record. `message` is the same bytes without this
/// header and without the byte for the handshake type. Only the first record is read, because no common client splits a
/// ClientHello over two records.
fn parse_client_hello(record: &[u8], message: &[u8]) -> ClientHello {
    let mut hello = ClientHello::default();
    let length = record.get(3..RECORD_HEADER).map_or(0, |l| usize::from(l[0]) << 8 | usize::from(l[1]));
    let message = &message[..message.len().min(length.saturating_sub(1))];
    let Some((mut extensions, is_complete)) = find_extensions(message) else { return hello };
    let mut has_server_name = false;
    loop {
        if extensions.0.is_empty() {
            // A complete `hello` without `sni` means that the client sent no server name. So if the client sent a name
            // that cannot be read, `hello` counts as incomplete.
            hello.complete = is_complete && (hello.sni.is_some() || !has_server_name);
            return hello;
        }
        let Some(kind) = extensions.u16() else { return hello };
        let Some((body, is_whole)) = extensions.vector16() else { return hello };
        match kind {
            SERVER_NAME => {
                has_server_name = true;
                hello.sni = parse_server_name(body);
            }
            ALPN => hello.alpn = parse_protocols(body),
            _ => {}
        }
        if !is_whole {
            return hello;
        }
    }
}

/// Returns the extensions and whether they are complete. Returns `None` if the bytes end before the extensions begin.
fn find_extensions(message: &[u8]) -> Option<(Cursor<'_>, bool)> {
    let mut hello = Cursor(message);
    hello.take(3)?; // length of the message
    hello.take(2 + 32)?; // legacy version, random
    hello.vector8()?; // session id
    let (_, true) = hello.vector16()? else { return None }; // cipher suites
    hello.vector8()?; // compression methods
    if hello.0.is_empty() && message.len() == 3 + declared_length(message) {
        return Some((hello, true)); // no extensions at all
    }
    hello.vector16()
}

fn declared_length(message: &[u8]) -> usize {
    message.iter().take(3).fold(0, |length, byte| length << 8 | usize::from(*byte))
}

fn parse_server_name(mut list: Cursor<'_>) -> Option<Name> {
    let (mut list, _) = list.vector16()?;
    while let Some(kind) = list.u8() {
        let (name, is_whole) = list.vector16()?;
        if kind == HOST_NAME && is_whole {
            return printable(name.0).map(tracer_text::host);
        }
    }
    None
}

/// Returns the first `MAX_PROTOCOLS` protocols. If one of Istio's own protocols comes later in the list, it replaces
/// the last protocol of the result. Istio's protocol must be kept, because it decides which filter chain a proxy
/// chooses.
fn parse_protocols(mut list: Cursor<'_>) -> SmallVec<Name, MAX_PROTOCOLS> {
    let mut names: SmallVec<Name, MAX_PROTOCOLS> = SmallVec::new();
    let Some((mut list, _)) = list.vector16() else { return names };
    while let Some(name) = list.vector8() {
        let Some(name) = printable(name.0) else { continue };
        if names.len() < MAX_PROTOCOLS {
            names.push(tracer_text::phrase(name).into());
        } else if name.starts_with("istio") {
            names[MAX_PROTOCOLS - 1] = tracer_text::phrase(name).into();
            break;
        }
    }
    names
}

/// Returns the text if it can be the name of a host or a protocol. Anything else could be payload, which must not be
/// kept.
fn printable(bytes: &[u8]) -> Option<&str> {
    let is_printable = !bytes.is_empty() && bytes.iter().all(u8::is_ascii_graphic);
    std::str::from_utf8(bytes).ok().filter(|_| is_printable)
}

/// A reader of bytes that may end early. For a value that is cut off, all methods except `vector16` return `None`.
#[derive(Clone, Copy)]
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn u8(&mut self) -> Option<u8> {
        self.take(1).map(|b| b[0])
    }

    fn u16(&mut self) -> Option<u16> {
        self.take(2).map(|b| u16::from(b[0]) << 8 | u16::from(b[1]))
    }

    /// Takes a complete vector that begins with its length in one byte.
    fn vector8(&mut self) -> Option<Cursor<'a>> {
        let mut ahead = *self;
        let length = ahead.u8()?;
        let taken = ahead.take(usize::from(length))?;
        *self = ahead;
        Some(Cursor(taken))
    }

    /// Takes a vector that begins with its length in two bytes. If the vector is cut off, takes the part that is there.
    /// Also returns whether the vector is complete.
    fn vector16(&mut self) -> Option<(Cursor<'a>, bool)> {
        let length = usize::from(self.u16()?);
        let is_complete = length <= self.0.len();
        let taken = self.take(length.min(self.0.len()))?;
        Some((Cursor(taken), is_complete))
    }
}
