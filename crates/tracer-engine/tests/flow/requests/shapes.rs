//! Failures that only the shape of a connection shows, and the healthy connections that resemble them.
//!
//! A script lists segments by their sender (`C` or `S`) and size, pauses in seconds (`+20`), and last the side
//! that closes, with `R` for a reset. Those with the name of a program were taken from a run of that program.

use super::{CLIENT, IDLE, PLAIN, PLAIN_SERVER, SECOND, SERVER, Scene, UNANSWERED, candidates, count, details};
use crate::lab::{Cluster, flows};
use crate::wire::{Connection, Sender, payloads};
use tracer_engine::record::{EvidenceKind, FlowRecord};
use tracer_engine::socket::{
    ClientHello, Close, Crossing, Dialogue, Direction, FinSender, Greeting, Millis, Payload, Protocol, Reset,
    SocketChange,
};
use tracer_istio::verdict::Reason;

/// The first payload of the client and of the server.
type Opening = [Payload; 2];

const OPAQUE: Opening = [Payload::Other, Payload::Other];
const POSTGRES: Opening = [Payload::Greeting(Greeting::PostgresStartup), Payload::Other];
const MYSQL: Opening = [Payload::Other, Payload::Greeting(Greeting::MysqlHandshake)];
const SESSION: &str = "C8 S1 C58 S409 C14 S66 C5 C";

fn tls() -> Opening {
    [payloads::tls("partner.example"), payloads::SERVER_HELLO]
}

fn websocket() -> Opening {
    [payloads::http("old"), payloads::direct_response(101)]
}

impl Scene {
    /// Plays a script on a connection, and summarizes it as the probes do.
    fn play(&mut self, mut conn: Connection, opening: &Opening, script: &str) {
        let (opened, is_tls) = (Some(self.lab.wire.now), matches!(opening[0], Payload::ClientHello(_)));
        let protocol = if is_tls { Protocol::Tls } else { Protocol::Opaque };
        let has_answered = matches!(opening[0], Payload::Http1 { .. });
        let mut dialogue =
            Dialogue { protocol, turns: 0, first_sent: 0, first_received: 0, has_answered, quiet: Millis(0), ..IDLE };
        let mut totals = [0; 2];
        for word in script.split(' ') {
            let (side, number) = (usize::from(word.starts_with('S')), word[1..].parse::<u16>());
            let Ok(number) = number else {
                let (first_fin, [sent, received]) = (Some([FinSender::This, FinSender::Peer][side]), totals);
                let crossing = word.ends_with('!').then_some(Crossing::AfterFin);
                let dialogue = Some(Dialogue { waited: dialogue.quiet, crossing, ..dialogue });
                let (reset, unread, timed_out) = (word.ends_with('R').then_some(Reset::Received), false, false);
                let first_fin = first_fin.filter(|_| reset.is_none());
                let close = Close { opened, sent, received, reset, first_fin, unread, timed_out, dialogue };
                return self.emit(conn.client, SocketChange::Closed(close));
            };
            if word.starts_with('+') {
                self.lab.wire.advance(u32::from(number) * SECOND);
                dialogue.quiet = Millis(u32::from(number) * 1000);
                continue;
            }
            self.lab.wire.send(&mut conn, [Sender::Client, Sender::Server][side], &opening[side]);
            totals[side] += u64::from(number);
            if is_tls && matches!(number, 23 | 24 | 31) {
                continue;
            }
            let speaker = [Direction::Sent, Direction::Received][side];
            if dialogue.turns == 0 || dialogue.speaker != speaker {
                dialogue.pause = dialogue.quiet;
                (dialogue.speaker, dialogue.turns, dialogue.turn_bytes) = (speaker, dialogue.turns + 1, 0);
            }
            (dialogue.turn_bytes, dialogue.quiet) = (dialogue.turn_bytes + number, Millis(0));
            if dialogue.turns <= 2 {
                *[&mut dialogue.first_sent, &mut dialogue.first_received][side] = dialogue.turn_bytes;
            }
        }
        panic!("the script has no end: {script}");
    }

    /// Plays each script on a new connection between two pods without sidecars.
    fn call(mut self, opening: &Opening, scripts: &[&str], is_one_thread: bool) -> Self {
        for script in scripts {
            let mut conn = self.lab.connect(PLAIN, "10.244.1.31:8080");
            conn.client.owner.tid = if is_one_thread { 7 } else { conn.client.local.port.into() };
            self.lab.accept_at(&mut conn, PLAIN_SERVER);
            self.play(conn, opening, script);
            self.lab.wire.advance(2 * SECOND);
        }
        self
    }

    /// Returns the only reason and cause of the failures and their number, or nothing if there is no failure.
    fn summarize(&self, pods: &[&str]) -> String {
        let failures = self.failures(pods);
        let name = |record: &FlowRecord| {
            let codes = record.verdict.reason.map(Reason::code).into_iter().chain(record.verdict.cause_codes());
            codes.collect::<Vec<_>>().join(" ")
        };
        let Some(first) = failures.first() else { return String::new() };
        assert!(failures.iter().all(|record| name(record) == name(first)), "{failures:#?}");
        format!("{} {}", name(first), failures.iter().map(count).sum::<u64>())
    }
}

fn judge(opening: &Opening, scripts: &[&str]) -> String {
    Scene::new().call(opening, scripts, true).summarize(&[PLAIN, PLAIN_SERVER])
}

#[test]
fn names_the_side_that_ends_a_tls_handshake() {
    // The last column is the number of connections that it takes.
    for (program, script, cause, needed) in [
        ("curl, expired", "C517 S856 C7 C", "client-alert", 1),
        ("Go, TLS 1.3, expired", "C1507 S773 C30 S", "client-alert", 1),
        ("Java, TLS 1.3, expired", "C392 S786 C6 C40 C", "client-alert", 1),
        ("Node, TLS 1.3, expired", "C370 S841 C", "closed-by-client", 3),
        ("curl, TLS 1.2, no certificate", "C517 S749 C170 S7 S", "server-alert", 1),
        ("Java, TLS 1.2, no certificate", "C392 S657 C12 S7 C42 C51 S", "server-alert", 1),
        ("the same, with a reset", "C392 S657 C12 S7 C42 C51 SR", "server-alert", 1),
        ("curl, TLS 1.3, no certificate", "C517 S896 C110 S24 C101 S", "server-alert", 3),
        ("Go, TLS 1.3, no certificate", "C1507 S831 C157 S24 C24 S", "server-alert", 3),
        ("", "C517 S896 C110 S24 C101 C", "server-alert", 3),
        ("", "C318 S99 C292 S798 C7 C", "client-alert", 1),
        ("", "C517 S7 S", "server-alert", 1),
        ("", "C517 S", "closed-by-server", 3),
    ] {
        assert_eq!(judge(&tls(), &vec![script; needed - 1]), "", "{program} {script}");
        assert_eq!(judge(&tls(), &[script; 4]), format!("tls-handshake-failed {cause} 4"), "{program} {script}");
    }
}

#[test]
fn checks_and_unused_tls_connections_are_no_failures() {
    for (program, script) in [
        ("curl, TLS 1.2", "C517 S726 C158 S51 C108 S176 C31 C"),
        ("Go with `Connection: close`", "C1507 S773 C127 S271 S271 S164 S24 C24 S"),
        ("Go's check, TLS 1.2", "C1507 S647 C93 S51 C31 C"),
        ("Go's check, TLS 1.3", "C1507 S772 C64 C24 S542 C"),
        ("HAProxy's check-ssl", "C517 S835 C80 C"),
        ("a check that awaits close_notify", "C517 S835 C80 C24 S24 S"),
        ("a one-way message", "C517 S835 C80 C300 C24 S24 C"),
        ("a resumed session of TLS 1.2", "C517 S141 C51 C"),
        ("a preconnect that the server reaps", "C517 S835 C80 +60 S24 S"),
        ("the same after a HelloRetryRequest", "C318 S99 C292 S798 C74 +60 S24 S"),
        ("a pool that the server reaps", "C517 S835 C80 C101 S700 C101 S169 +60 S24 S"),
        ("a client's lifetime", "C517 S835 C80 C101 S700 C101 +60 C24 C"),
        ("a cancelled attempt", "C517 C"),
        ("the same, with a late answer", "C517 S835 C!"),
    ] {
        assert_eq!(judge(&tls(), &[script; 5]), "", "{program}");
    }
    let hello_check = Payload::ClientHello(ClientHello { complete: true, ..ClientHello::default() });
    assert_eq!(judge(&[hello_check, Payload::TlsAnswer { alert: true, length: 7 }], &["C126 S7 S"; 5]), "");
    let (left, worked) = ("C370 S841 C", "C370 S840 C143 S738 S24 C24 S");
    assert_eq!(judge(&tls(), &[left, left, worked, left, left, worked, left]), "");
    let alert = "C517 S856 C7 C";
    assert_eq!(judge(&tls(), &[worked, alert, worked, alert, alert]), "", "scanners behind another proxy");
    assert_eq!(judge(&tls(), &[worked, alert, alert, alert]), "tls-handshake-failed client-alert 3");
}

#[test]
fn a_hello_retry_request_makes_no_connection_a_reused_one() {
    for handshake in ["C517 S835", "C517 S109", "C318 S99 C292 S798"] {
        let count_cuts = |rest: &str| {
            let scene = Scene::new().call(&tls(), &[&format!("{handshake} {rest}")], true);
            scene.failures(&[PLAIN, PLAIN_SERVER]).len()
        };
        assert_eq!((count_cuts("C158 SR"), count_cuts("C158 S700 C101 SR")), (0, 1), "{handshake}");
    }
}

#[test]
fn a_failed_handshake_behind_a_sidecar_counts_once_and_is_no_success() {
    // The second connection has its verdict before it ends.
    for (script, is_doubted) in [("C517 S856 C7 C", true), ("C517 S856 +20 C7 C", false)] {
        let mut scene = Scene::new();
        let (app, mut up) = (
            scene.lab.connect_captured(CLIENT, "10.244.1.31:443"),
            scene.lab.connect_upstream(CLIENT, "10.244.1.31:443", PLAIN_SERVER),
        );
        scene.lab.wire.send(&mut up, Sender::Client, &tls()[0]);
        scene.lab.wire.send(&mut up, Sender::Server, &tls()[1]);
        scene.play(app, &tls(), script);
        assert_eq!(scene.summarize(&[CLIENT, PLAIN_SERVER]), "tls-handshake-failed client-alert 1");
        assert!(details(&scene.only_failure(&[CLIENT])).contains("partner.example"));
        let records = scene.records(&[CLIENT]);
        assert_eq!(flows(&records)[0].evidence.iter().any(|line| line.kind == EvidenceKind::NoSuccess), is_doubted);
    }
}

#[test]
fn a_gateway_keeps_the_handshakes_of_its_clients_to_itself() {
    const GATEWAY: &str = "shop/gateway-0";
    let cluster = Cluster::new(&["istio-system", "shop"]).plain(PLAIN, "10.244.1.30");
    let scene = Scene::of(cluster.clone().gateway(GATEWAY, "10.244.1.31"));
    let mut scenes = [
        (scene, PLAIN, GATEWAY),
        (Scene::of(cluster.gateway(GATEWAY, "10.244.1.32").plain(PLAIN_SERVER, "10.244.1.31")), GATEWAY, PLAIN_SERVER),
    ];
    for (scene, client, server) in &mut scenes {
        for _ in 0..4 {
            let mut conn = scene.lab.connect(client, "10.244.1.31:8443");
            scene.lab.accept_at(&mut conn, server);
            scene.play(conn, &tls(), "C517 S856 C7 C");
        }
        assert_eq!(flows(&scene.records(&[client])).len(), 4);
        assert_eq!(scene.summarize(&[client]), "", "{client}");
    }
}

#[test]
fn a_known_refusal_counts_at_once_unless_a_check_gets_it() {
    for (refusal, script, cause) in [
        (Greeting::TooManyConnections, "C58 S86 C", "too-many-connections"),
        (Greeting::TooManyConnections, "S36 C27 SR", "too-many-connections"),
        (Greeting::HostBlocked, "S72 S", "host-blocked"),
        (Greeting::ProtectedMode, "C6 S999 S", "protected-mode"),
        (Greeting::LoginRefused, "C57 S162 C", "login-refused"),
        (Greeting::NotReady, "C58 S100 S", "server-not-ready"),
    ] {
        let [client, check] = [Payload::Other, Payload::Greeting(Greeting::PostgresCheck)]
            .map(|first| [first, Payload::Greeting(refusal)]);
        assert_eq!(judge(&client, &[script]), format!("session-refused {cause} 1"));
        assert_eq!(judge(&check, &["C18 S98 S"; 4]), "", "{cause}");
        assert_eq!(judge(&client, &["S72 C!"; 4]), "", "a port check has left before {cause}");
    }
}

#[test]
fn a_login_that_ends_with_a_short_answer_is_a_refusal() {
    for (opening, script) in [
        (&POSTGRES, "C8 S1 C58 S86 S"),
        (&POSTGRES, "C8 S1 C57 S162 C"),
        (&POSTGRES, "C8 S1 C57 S24 C55 S93 C109 S99 C"),
        (&MYSQL, "S104 C209 S33 S"),
        (&MYSQL, "S104 C187 S48 C24 S73 C"),
    ] {
        assert_eq!(judge(opening, &[script; 2]), "", "{script}");
        let scene = Scene::new().call(opening, &[script; 4], true);
        assert_eq!(scene.summarize(&[PLAIN]), "session-refused 4", "{script}");
        assert!(details(&scene.failures(&[PLAIN])[0]).contains("max_connections"));
    }
    for (opening, script) in [
        (&POSTGRES, SESSION),
        (&POSTGRES, "C8 S1 C58 S409 C14 S66 C"),
        (&POSTGRES, "C8 S1 C57 S24 C"),
        (&POSTGRES, "C8 S1 C64 S415 C5 C"),
        (&POSTGRES, "C8 S1 C16 S"),
        (&POSTGRES, "C8 S1 C58 S409 C14 S66 +30 S120 S"),
        (&POSTGRES, "C8 S1 C318 S99 C292 S797 C74 C79 S65 C24 S24 C"),
        (&MYSQL, "S104 C209 S11 C13 S58 C"),
        (&MYSQL, "S104 C209 S11 C"),
        (&MYSQL, "C44 S115 S"),
    ] {
        assert_eq!(judge(opening, &[script; 5]), "", "{script}");
    }
    let with_tls = [POSTGRES[0].clone(), Payload::Greeting(Greeting::PostgresTls)];
    assert_eq!(judge(&with_tls, &["C8 S1 C318 S99 C292 S798 C7 C"; 3]), "tls-handshake-failed client-alert 3");
    assert_eq!(judge(&with_tls, &["C8 S1 C318 S798 C160 S437 C27 C24 C"; 3]), "");
}

/// `pg_isready` counts the error for an unknown role as a success.
#[test]
fn the_refused_logins_of_new_processes_count_only_if_they_replace_sessions() {
    let short = "C8 S1 C65 S108 C";
    let judge = |scripts: &[&[&str]]| Scene::new().call(&POSTGRES, &scripts.concat(), false).summarize(&[PLAIN]);
    assert_eq!(judge(&[&[short; 9]]), "");
    assert_eq!(judge(&[&[SESSION; 3], &[short; 4]]), "session-refused 4");
    assert_eq!(judge(&[&[SESSION; 3], &[short], &[SESSION; 3], &[short; 9]]), "");
}

#[test]
fn one_answer_and_a_close_is_a_refusal_only_in_place_of_sessions() {
    let (session, short) = ("C20 S8 C20 S30 C", "C20 S35 S");
    assert_eq!(judge(&OPAQUE, &[short; 9]), "");
    assert_eq!(judge(&OPAQUE, &[&[short][..], &[session; 3], &[short; 9]].concat()), "");
    assert_eq!(judge(&OPAQUE, &[&[session; 3][..], &["C14 S7 C"; 9]].concat()), "", "HAProxy's redis-check");
    assert_eq!(judge(&OPAQUE, &[&[session; 3][..], &[short; 4]].concat()), "session-refused 4");
}

#[test]
fn a_server_that_keeps_closing_without_an_answer_refuses_sessions() {
    assert_eq!(judge(&OPAQUE, &["C60 S"; 3]), "session-refused 3");
    for scripts in [&["C60 C"; 5][..], &["C16 S"; 5], &["C60 S", "C60 S", "C60 S9 C9 S9 C", "C60 S"]] {
        assert_eq!(judge(&OPAQUE, scripts), "", "{scripts:?}");
    }
}

#[test]
fn names_the_side_and_the_time_that_cut_a_quiet_websocket() {
    for (script, cause) in [("C200 S129 C11 S7 +20 S", "closed-by-server"), ("C200 S129 +20 C", "closed-by-client")] {
        assert_eq!(judge(&websocket(), &[script; 2]), "");
        let scene = Scene::new().call(&websocket(), &[script; 4], true);
        assert_eq!(scene.summarize(&[PLAIN, PLAIN_SERVER]), format!("idle-stream-cut {cause} 4"));
        assert!(details(&scene.failures(&[PLAIN])[0]).contains("20.0 s"));
    }
    let aged = Scene::new().call(&websocket(), &["C200 S129 +25 C6 S2 +25 C6 S2 +10 S"; 3], true);
    assert!(details(&aged.failures(&[PLAIN])[0]).contains("a limit of their age"));
    let (cut, lasting) = ("C200 S129 +20 S", "C200 S129 +15 C6 +15 C8 S4 S");
    for scripts in [
        &["C200 S129 +20 S", "C200 S129 +9 S", "C200 S129 +31 S", "C200 S129 +14 S"][..],
        &["C200 S129 +20 S4 C8 S"; 4],
        &["C200 S129 +30 S2 C6 +30 S2 +30 S"; 4],
        &["C200 S129 +20 C8 S4 +30 C"; 4],
        &[cut, lasting, lasting, cut, lasting, cut],
    ] {
        assert_eq!(judge(&websocket(), scripts), "", "{scripts:?}");
    }
    let tunnel = [payloads::http("old"), payloads::direct_response(200)];
    assert_eq!(judge(&tunnel, &["C200 S39 C517 S900 +20 S"; 4]), "");
}

#[test]
fn the_servers_node_reports_the_cut_websockets_of_a_client_elsewhere() {
    let mut scene = Scene::new();
    scene.kept_alive_call();
    for _ in 0..3 {
        let local = scene.lab.connect_local(SERVER, 8080);
        scene.play(local, &websocket(), "C200 S129 +20 S");
    }
    assert_eq!(scene.summarize(&[SERVER]), "idle-stream-cut closed-by-server 3");

    let (mut scene, cut, lasting) = (Scene::new(), "C200 S129 +20 S", "C200 S129 +15 C6 +15 C8 S4 S");
    scene.kept_alive_call();
    for script in [cut, lasting, lasting, cut, lasting, cut] {
        let local = scene.lab.connect_local(SERVER, 8080);
        scene.play(local, &websocket(), script);
    }
    assert_eq!(scene.summarize(&[SERVER]), "", "only some clients are gone");
}

#[test]
fn another_stream_is_cut_only_if_its_client_waits_and_returns() {
    let waiting = "C30 S5 C40 +50 S";
    assert_eq!(judge(&OPAQUE, &[waiting; 3]), "idle-stream-cut closed-by-server 3");
    for script in ["C30 S5 C40 S9 +50 S", "C30 S5 C40 +50 C", "C30 S5 C5 +50 S"] {
        assert_eq!(judge(&OPAQUE, &[script; 5]), "", "{script}");
    }
    let mut scene = Scene::new();
    for _ in 0..5 {
        scene = scene.call(&OPAQUE, &[waiting], true);
        scene.lab.wire.advance(30 * SECOND);
    }
    assert_eq!(scene.summarize(&[PLAIN]), "");
}

#[test]
fn an_application_that_closes_after_reading_a_request_is_named_on_its_node() {
    let mut scene = Scene::new();
    let (app, local) = scene.kept_alive_call();
    scene.lose_request_at_server(&app, &local, UNANSWERED);
    for pods in [&[CLIENT, SERVER][..], &[SERVER]] {
        assert_eq!(scene.summarize(pods), "app-closed-connection 1");
    }
    assert_eq!(candidates(&scene.only_failure(&[CLIENT]))[0], Reason::AppClosedConnection);

    let mut scene = Scene::new();
    let direct = scene.plain_call(&payloads::http("old"), &payloads::direct_response(200));
    scene.end(&direct, FinSender::Peer, UNANSWERED);
    assert_eq!(scene.summarize(&[PLAIN]), "app-closed-connection 1");
}
