//! Plants a marker in each part of HTTP that can hold a secret, and searches the daemon's outputs and its memory.

use crate::http_server;
use crate::pods::TestPods;
use flate2::read::GzDecoder;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::process::Command;
use tracer_harness::processes::poll;

const MARKER: &str = "zq7secret";

/// Replaces each `$` by markers. An allocator overwrites the start of freed memory, so one would not be enough.
fn plant(text: &[u8]) -> Vec<u8> {
    text.split(|byte| *byte == b'$').collect::<Vec<_>>().join(MARKER.repeat(4).as_bytes())
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&payload.len().to_be_bytes()[5..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

fn encode_block(fields: &[(&str, &[u8])], is_huffman: bool) -> Vec<u8> {
    let string = |text: &[u8]| {
        let mut bytes = plant(text);
        if is_huffman {
            httlib_huffman::encode(&std::mem::take(&mut bytes), &mut bytes).unwrap();
        }
        assert!(bytes.len() < 127);
        [vec![u8::try_from(bytes.len()).unwrap() | u8::from(is_huffman) << 7], bytes].concat()
    };
    fields.iter().flat_map(|(name, value)| [vec![0x40], string(name.as_bytes()), string(value)].concat()).collect()
}

/// Returns the request and the answer of each connection. Each connection has a failure.
fn list_exchanges() -> Vec<[Vec<u8>; 2]> {
    let starts: [&[u8]; 9] = [
        b"POST /$path?key=$query#$fragment HTTP/1.1\r\nhost: web",
        b"POST http://$user:$password@web/$path HTTP/1.1\r\nhost: web",
        b"POST http://ann:$before/$after@web/ HTTP/1.1\r\nhost: web",
        b"POST http://web?$query HTTP/1.0",
        b"POST / HTTP/1.1\r\nhost: $user:$host@web\r\nhost: ann:$second@web",
        b"POST / HTTP/1.1\r\nhost: ann:$latin\xe4@web",
        b"POST / HTTP/1.1\r\nhost: web/$hostpath?key=$hostquery",
        b"POST / HTTP/1.1\r\nhost: web/cb?mail=$mail@b.c&token=$behind",
        b"CONNECT ann:$connect@web:443 HTTP/1.1\r\nhost: web",
    ];
    let rest =
        b"\r\nauthorization: Bearer $token\r\nproxy-authorization: $proxy\r\ncookie: $cookie\r\n$name: a\r\n\r\n$body";
    let answer =
        b"HTTP/1.1 503 $reason\r\nset-cookie: $setcookie\r\nlocation: /$location\r\nserver: $server\r\n\r\n$answer";
    let mut all = starts.map(|start| [plant(&[start, rest].concat()), plant(answer)]).to_vec();
    for (is_huffman, authority) in [
        (false, &b"ann:$authority\xe4@web"[..]),
        (true, b"$user:$authority@web"),
        (true, b"web/cb?mail=$mail@b.c&token=$behind"),
    ] {
        let block = |fields: &[(&str, &[u8])]| encode_block(fields, is_huffman);
        let head = block(&[
            (":path", b"/$path?$query"),
            (":authority", authority),
            ("authorization", b"$token"),
            ("key-bin", b"$metadata"),
        ]);
        let call = |stream| [frame(1, 4, stream, &head), frame(0, 1, stream, &plant(b"$message"))].concat();
        let request = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, b""), call(1), call(3)];
        let cookies = block(&[("set-cookie", &b"$large"[..]); 80]);
        let answer = [
            frame(4, 0, 0, b""),
            frame(1, 4, 1, &block(&[(":status", b"201"), ("server", b"$server"), ("content-type", b"a/$type")])),
            frame(5, 4, 1, &[&[0, 0, 0, 2], &head[..]].concat()),
            frame(0, 1, 1, &plant(b"$created")),
            frame(1, 0, 3, &[b"\x88", &cookies[..]].concat()),
            frame(9, 4, 3, &cookies),
            frame(
                1,
                5,
                3,
                &block(&[("grpc-status", b"13"), ("grpc-message", b"$text"), ("grpc-status-details-bin", b"$details")]),
            ),
            frame(7, 0, 0, &plant(b"\0\0\0\x03\0\0\0\0$debug")),
        ];
        all.push([request.concat(), answer.concat()]);
    }
    all
}

/// Returns the private memory that the process can write, which is what a core file has of its data.
fn read_memory(pid: u32) -> Vec<u8> {
    let (memory, mut all) = (File::open(format!("/proc/{pid}/mem")).unwrap(), Vec::new());
    for line in fs::read_to_string(format!("/proc/{pid}/maps")).unwrap().lines().filter(|line| line.contains(" rw-p "))
    {
        let mut bounds = line.split(['-', ' ']).map(|number| u64::from_str_radix(number, 16).unwrap());
        for address in (bounds.next().unwrap()..bounds.next().unwrap()).step_by(4096) {
            let mut page = [0; 4096];
            // Guard pages cannot be read.
            if memory.read_exact_at(&mut page, address).is_ok() && page != [0; 4096] {
                all.extend_from_slice(&page);
            }
        }
    }
    all
}

#[test]
fn no_output_and_no_memory_has_a_secret() {
    let (sender, requests) = std::sync::mpsc::sync_channel(1024);
    let collector = http_server::serve(None, move |request| {
        sender.send(request).unwrap();
        Some(http_server::response("200 OK", "", b""))
    });
    let (pods, endpoint, exchanges) = (TestPods::new(), format!("http://{collector}"), list_exchanges());
    // An older connection is past its preface and its SETTINGS.
    let [request, answer] = exchanges.last().unwrap();
    let older = [exchanges[1].clone(), [request[33..].to_vec(), answer[9..].to_vec()]].map(|own| (own, pods.open()));
    let args = ["--tape", "tape", "--otlp-endpoint", &endpoint, "--otlp-full", "all"];
    let daemon = pods.daemon().args(&args).start().unwrap();
    let mut outputs = Vec::new();
    let newer = exchanges.into_iter().map(|own| (own, pods.open_silent()));
    for ([request, answer], (port, mut client, mut server)) in newer.chain(older) {
        client.write_all(&request).unwrap();
        server.read_exact(&mut vec![0; request.len()]).unwrap();
        server.write_all(&answer).unwrap();
        client.read_exact(&mut vec![0; answer.len()]).unwrap();
        let has_failure = |records: &String| {
            crate::lines_with_port(records, port).iter().any(|line| line.contains("application-error"))
        };
        let records = poll(|| daemon.ask(r#"{"observe":{"backlog":"all","follow":false}}"#).ok().filter(has_failure));
        outputs.push(("socket".to_owned(), records.expect("a failure").into_bytes()));
        // The next connection would overwrite what this one has left.
        outputs.push(("memory".to_owned(), read_memory(daemon.pid())));
    }
    outputs.push(("metrics".to_owned(), daemon.metrics().unwrap().into_bytes()));
    outputs.push(("status".to_owned(), daemon.status().unwrap().to_string().into_bytes()));
    daemon.stop().unwrap();
    outputs.push(("log".to_owned(), daemon.log().into_bytes()));
    for request in requests.try_iter() {
        let mut body = Vec::new();
        GzDecoder::new(&request.body[..]).read_to_end(&mut body).unwrap();
        outputs.push(("export".to_owned(), body));
    }
    for file in fs::read_dir(&daemon.folder).unwrap().map(Result::unwrap).filter(|file| file.path().is_file()) {
        let bytes = fs::read(file.path()).unwrap();
        outputs.push((file.file_name().into_string().unwrap(), zstd::decode_all(&bytes[..]).unwrap_or(bytes)));
    }
    let (mut leaks, mut with_host) = (std::collections::BTreeSet::new(), Vec::new());
    for (name, bytes) in &outputs {
        let text = String::from_utf8_lossy(bytes);
        let parts = text
            .split(MARKER)
            .skip(1)
            .map(|rest| rest.chars().take_while(char::is_ascii_lowercase).collect::<String>());
        leaks.extend(parts.map(|part| (name, part)));
        with_host.extend(text.contains("hidden@web").then_some(name.as_str()));
    }
    assert!(leaks.is_empty(), "{leaks:?}");
    for name in ["socket", "memory", "export", "tape", "flows.jsonl", "connections.zst"] {
        assert!(with_host.contains(&name), "the search cannot read {name}, but only {with_host:?}");
    }
}

/// If a process can have no core file, the kernel hides its links in `/proc` even from its own user.
#[test]
fn the_daemon_can_have_no_core_file() {
    let pods = TestPods::new();
    let daemon = pods.daemon().start().unwrap();
    let can_read = |pid: &str| {
        let script = format!("readlink /proc/{pid}/exe; exit");
        let mut reader = Command::new("setpriv");
        reader.args(["--bounding-set=-sys_ptrace", "--inh-caps=-sys_ptrace", "sh", "-c", &script]);
        reader.output().unwrap().status.success()
    };
    // A daemon with this capability would be guarded for that reason alone.
    const SYS_PTRACE: u64 = 1 << 19;
    let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
    let permitted = status.lines().find_map(|line| line.strip_prefix("CapPrm:\t")).unwrap();
    assert_eq!(u64::from_str_radix(permitted, 16).unwrap() & SYS_PTRACE, 0);
    assert_eq!(["$$", &daemon.pid().to_string()].map(can_read), [true, false]);
}
