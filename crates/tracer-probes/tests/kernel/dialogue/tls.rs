//! Tests the turns of TLS handshakes, with and without a HelloRetryRequest.

use tracer_engine::socket::Dialogue;

use super::{Pair, dialogue};
use crate::harness::{Namespace, Trace};

/// Returns a record of `length` bytes. `H` is a hello of this side, `F` an encrypted message of TLS 1.2's handshake that
/// begins like a ServerHello, `T` a session ticket, `X` a ChangeCipherSpec, and `D` anything encrypted in TLS 1.3.
fn record(is_server: bool, kind: char, length: usize) -> Vec<u8> {
    let start: &[u8] = match kind {
        'H' => &[0x16, 3, 3, 0, 0, 1 + u8::from(is_server), 0, 0, 0, 3, 3],
        'F' => &[0x16, 3, 3, 0, 0, 2, 0, 0, 0, 9, 9],
        'T' => &[0x16, 3, 3, 0, 0, 4, 0, 0, 0, 3, 3],
        'X' => &[0x14, 3, 3, 0, 1, 1],
        _ => &[0x17, 3, 3, 0, 0, 2, 0, 0, 0, 3, 3],
    };
    let mut bytes = start.to_vec();
    bytes.resize(length, 0);
    bytes
}

/// Plays segments such as `CH517`: the sender, the kind of record and the length. Returns the number of turns, the first
/// turns of the client and of the server, and the last turn. Both sockets must agree on them.
async fn play(script: &'static str) -> (u8, u16, u16, u16) {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    namespace.run(move || {
        let mut pair = Pair::open();
        for word in script.split(' ') {
            let (is_server, kind) = (word.starts_with('S'), char::from(word.as_bytes()[1]));
            let bytes = record(is_server, kind, word[2..].parse().expect("a length"));
            if is_server {
                pair.answer(&bytes)
            } else {
                pair.ask(&bytes)
            };
        }
        pair.close_server();
    });
    trace.wait_for_ends(2, 0).await;
    trace.detach();
    let (client, server) = trace.only_connection();
    let [client, server] = [client, server].map(|event| dialogue(&trace.close_of(event.socket.cookie)));
    let Dialogue { turns, first_sent, first_received, turn_bytes, .. } = client;
    let seen = (turns, first_sent, first_received, turn_bytes);
    assert_eq!((server.turns, server.first_received, server.first_sent, server.turn_bytes), seen, "{script}");
    seen
}

#[tokio::test]
async fn second_hellos_belong_to_the_first_turns() {
    for (script, expected) in [
        ("CH318 SH99 CH292 SH798 CD104 SD24 CD101", (3, 610, 897, 205)),
        ("CH318 SH204 CH400 SH198 SD600 CD7", (3, 718, 1002, 7)),
        ("CH318 SH99 CH292 SH798", (2, 610, 897, 798)),
        ("CH318 SH93 SX6 CX6 CH286 SH798 CD80 SD700 CD101", (5, 610, 897, 101)),
        ("CH318 SH93 CH292 SX6 SH798 CD80", (3, 610, 897, 80)),
        ("CH318 SH93 CX6 SX6 CH286 SH798 CD80", (3, 610, 897, 80)),
    ] {
        assert_eq!(play(script).await, expected, "{script}");
    }
}

#[tokio::test]
async fn other_handshakes_keep_their_turns() {
    for (script, expected) in [
        ("CH517 SH835 CD80 SD700 CD101 SD169", (6, 517, 835, 169)),
        ("CH517 SH726 CD158 ST200 CD108", (5, 517, 726, 108)),
        ("CH517 SH726 CD158 SX6 SF45 CD108", (5, 517, 726, 108)),
        ("CH318 SH99 CH292 SD7", (4, 318, 99, 7)),
        // The middle of a record can have any bytes.
        ("CH517 SH835 CD80 SD700 SH100", (4, 517, 835, 800)),
    ] {
        assert_eq!(play(script).await, expected, "{script}");
    }
}
