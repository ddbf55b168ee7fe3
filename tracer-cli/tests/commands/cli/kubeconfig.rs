//! Tests which server the commands ask, and with which credentials. All servers are mocks on loopback.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use tempfile::TempDir;

/// An HTTP server that keeps its requests. It is an OIDC issuer, and refuses everything else.
struct MockServer {
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl MockServer {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self { url: format!("http://{}", listener.local_addr().unwrap()), requests: Arc::default() };
        let (url, requests) = (server.url.clone(), Arc::clone(&server.requests));
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let request = read_request(&mut BufReader::new(&stream));
                let (status, body) = match request.split(' ').nth(1) {
                    Some("/.well-known/openid-configuration") => {
                        (200, json!({"token_endpoint": format!("{url}/token")}))
                    }
                    Some("/token") if request.contains("refresh_token=first") => {
                        (200, json!({"id_token": id_token(4_000_000_000), "refresh_token": "second"}))
                    }
                    _ => (401, json!({"error": "invalid_grant"})),
                };
                requests.lock().unwrap().push(request);
                let _ = write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}");
            }
        });
        server
    }

    fn take_requests(&self) -> String {
        std::mem::take(&mut *self.requests.lock().unwrap()).concat()
    }
}

fn read_request(stream: &mut impl BufRead) -> String {
    let mut request = String::new();
    while stream.read_line(&mut request).is_ok_and(|length| length > 2) {}
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let _ = stream.take(length.unwrap_or(0)).read_to_string(&mut request);
    request
}

fn id_token(expiry: u64) -> String {
    format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(json!({"exp": expiry}).to_string()))
}

/// Writes the file `name` with a context of the same name.
fn write_kubeconfig(folder: &TempDir, name: &str, cluster: &Value, user: &Value) {
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": name,
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
        "clusters": [{"name": name, "cluster": cluster}],
        "users": [{"name": name, "user": user}],
    });
    fs::write(folder.path().join(name), config.to_string()).unwrap();
}

/// Runs the program with only these variables, and returns its standard error.
fn run(folder: &Path, variables: &[(&str, &str)], args: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.args(args.split(' ')).current_dir(folder).env_clear().env("HOME", folder).envs(variables.iter().copied());
    String::from_utf8_lossy(&command.output().unwrap().stderr).into_owned()
}

#[test]
fn each_command_asks_only_the_cluster_that_the_flags_name() {
    let (folder, usual, chosen) = (tempfile::tempdir().unwrap(), MockServer::start(), MockServer::start());
    write_kubeconfig(&folder, "usual", &json!({"server": usual.url}), &json!({}));
    write_kubeconfig(&folder, "chosen", &json!({"server": chosen.url}), &json!({}));
    let files = std::env::join_paths(["missing", "usual", "chosen"]).unwrap();
    let variables = [("KUBECONFIG", files.to_str().unwrap())];
    for command in [
        "status",
        "version -A",
        "observe",
        "why",
        "check",
        "install",
        "impact --strict",
        "explain n1-1-1",
        "explain --from a/b --to 10.0.0.1:80",
    ] {
        for flag in ["--kubeconfig chosen", "--context chosen"] {
            let errors = run(folder.path(), &variables, &format!("{command} {flag}"));
            assert_ne!(chosen.take_requests(), "", "{command} {flag}: {errors}");
            assert_eq!(usual.take_requests(), "", "{command} {flag}");
        }
    }
    for (flags, error) in [
        ("--kubeconfig missing", "cannot read kubeconfig missing"),
        ("--kubeconfig chosen --context usual", "has no context \"usual\"; available: chosen"),
        ("--kube=usual --context chosen", "different contexts"),
    ] {
        let errors = run(folder.path(), &variables, &format!("status -A {flags}"));
        assert!(errors.contains(error), "{flags}: {errors}");
    }
    assert_eq!(usual.take_requests() + &chosen.take_requests(), "");
    run(folder.path(), &variables, "explain -A --from a/b --to 10.0.0.1:80");
    assert_ne!(usual.take_requests(), "", "a missing file in KUBECONFIG is skipped");
}

#[test]
fn uses_proxies_as_kubectl_does() {
    let (folder, server, proxy) = (tempfile::tempdir().unwrap(), MockServer::start(), MockServer::start());
    write_kubeconfig(&folder, "direct", &json!({"server": server.url}), &json!({}));
    write_kubeconfig(&folder, "tunnel", &json!({"server": server.url, "proxy-url": proxy.url}), &json!({}));
    let variables = [("HTTP_PROXY", &*proxy.url), ("HTTPS_PROXY", &proxy.url["http://".len()..]), ("NO_PROXY", "a,")];
    run(folder.path(), &variables, "status --kubeconfig direct");
    assert_eq!((server.take_requests().is_empty(), proxy.take_requests()), (false, String::new()));
    run(folder.path(), &[("NO_PROXY", "127.0.0.1,")], "status --kubeconfig tunnel");
    assert_eq!((proxy.take_requests().starts_with("CONNECT"), server.take_requests()), (true, String::new()));
}

#[test]
fn refreshes_and_stores_an_expired_oidc_token() {
    let (folder, server, issuer) = (tempfile::tempdir().unwrap(), MockServer::start(), MockServer::start());
    let write = |refresh_token: &str| {
        let config = json!({"idp-issuer-url": issuer.url, "client-id": "k", "id-token": id_token(1), "refresh-token": refresh_token});
        let user = json!({"auth-provider": {"name": "oidc", "config": config}});
        write_kubeconfig(&folder, "oidc", &json!({"server": server.url}), &user);
    };
    write("first");
    for is_refreshed in [true, false] {
        let errors = run(folder.path(), &[], "status --kubeconfig oidc");
        assert!(server.take_requests().contains(&format!("Bearer {}", id_token(4_000_000_000))), "{errors}");
        assert_eq!(issuer.take_requests().contains("POST /token"), is_refreshed);
    }
    assert!(fs::read_to_string(folder.path().join("oidc")).unwrap().contains(r#""refresh-token":"second""#));
    write("revoked");
    let errors = run(folder.path(), &[], "status --kubeconfig oidc");
    assert!(errors.contains("invalid_grant; log in again"), "{errors}");
}

#[cfg(unix)]
#[test]
fn runs_a_credential_plugin_once() {
    let (folder, server) = (tempfile::tempdir().unwrap(), MockServer::start());
    let script = r#"echo run >> runs; echo '{"status": {"token": "from-plugin"}}'"#;
    let exec = json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "/bin/sh", "args": ["-c", script]});
    write_kubeconfig(&folder, "plugin", &json!({"server": server.url}), &json!({"exec": exec}));
    let errors = run(folder.path(), &[], "status --kubeconfig plugin");
    assert!(server.take_requests().contains("Bearer from-plugin"), "{errors}");
    assert_eq!(fs::read_to_string(folder.path().join("runs")).unwrap(), "run\n");
}
