//! Compares the table of Envoy's own replies with a real Envoy: its flags, and the answers to the requests in
//! `replies.yaml`. All sockets are files in a temporary folder.

use serde_json::{Value, json};
use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tracer_engine::replies::{LocalReply, Naming, REPLIES, RESPONSE_FLAGS};
use tracer_engine::socket::Payload;
use tracer_harness::processes::{ChildProcess, pause};
use tracer_harness::workspace::Workspace;

const EXTENSIONS: &str = "type.googleapis.com/envoy.extensions";

fn envoy(config: &Value) -> Command {
    let mut envoy = Command::new(Workspace::current().tools().join("envoy/envoy/_bin/envoy"));
    envoy.args(["--disable-hot-restart", "--concurrency", "1", "--file-flush-interval-msec", "20"]);
    envoy.args(["--log-level", "error", "--config-yaml", &config.to_string()]);
    envoy
}

/// Envoy lists all its flags in the error for an unknown one.
#[test]
fn the_table_has_every_flag_of_envoy() {
    let log = json!({ "name": "log", "filter": { "response_flag_filter": { "flags": ["?"] } } });
    let output = envoy(&json!({ "admin": { "access_log": [log] } })).args(["--mode", "validate"]).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    let flags = RESPONSE_FLAGS.map(|(flag, _)| flag).join(" ");
    assert!(error.contains(&format!("must be in list [{flags}]")), "{error}");
}

#[test]
fn each_reply_of_envoy_has_its_row() {
    let cases: Vec<Value> = serde_saphyr::from_str(include_str!("replies.yaml")).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let place = |at: usize| folder.path().join(at.to_string());
    let _silent = UnixListener::bind(folder.path().join("silent")).unwrap();
    let listeners: Vec<_> = cases.iter().enumerate().map(|(at, case)| listener(case, &place(at))).collect();
    let config = json!({ "static_resources": { "listeners": listeners, "clusters": clusters(folder.path()) } });
    let _envoy = ChildProcess::start(envoy(&config)).unwrap();
    for (at, case) in cases.iter().enumerate() {
        let mut stream = poll(|| UnixStream::connect(place(at)).ok());
        stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        stream.write_all(request(case).as_bytes()).unwrap();
        let mut answer = [0; 512];
        let length = stream.read(&mut answer).unwrap();
        drop(stream);
        let Payload::HttpResponse(head) = tracer_probes::payload::parse(&answer[..length]) else { panic!("{case}") };
        let line = poll(|| fs::read_to_string(place(at).with_extension("log")).ok().filter(|log| log.ends_with('\n')));
        let (flag, details) = line.trim_end().split_once(' ').unwrap();
        let is_row = |row: &LocalReply| {
            let is_recognized = row.phrase.is_some() && row.phrase == head.body
                || row.fits_head(head.status, head.body, head.empty_body == Some(true));
            let has_details = |own: &str| !own.is_empty() && details.starts_with(own.split(['…', '}']).next().unwrap());
            is_recognized
                && (row.statuses.is_empty() || row.statuses.contains(&head.status))
                && row.flag.unwrap_or("-") == flag
                && row.details.split(", ").any(has_details)
                && case["expect"] == describe(row.naming)
        };
        assert!(head.envoy && REPLIES.iter().any(is_row), "{case}: {head:?}, {line}");
    }
}

fn describe(naming: Naming) -> String {
    match naming {
        Naming::Named(reason, None) | Naming::Suspected(reason, None) => reason.to_string(),
        Naming::Named(reason, Some(cause)) | Naming::Suspected(reason, Some(cause)) => format!("{reason}/{cause}"),
        Naming::Traced(inquiry) => format!("{inquiry:?}"),
        other => format!("{other:?}"),
    }
}

fn poll<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    (0..600)
        .find_map(|_| {
            attempt().or_else(|| {
                pause();
                None
            })
        })
        .expect("Envoy starts, and logs each request")
}

fn request(case: &Value) -> String {
    let headers = case["headers"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let line = case["request"].as_str().unwrap_or("GET / HTTP/1.1");
    let head = [line, "host: a"].into_iter().chain(headers).collect::<Vec<_>>().join("\r\n");
    let body = if head.contains("content-length") { "a".repeat(100) } else { String::new() };
    format!("{}\r\n\r\n{body}", head.replace("@BIG@", &"a".repeat(70_000)))
}

fn with_fields(mut object: Value, fields: &Value) -> Value {
    for (key, value) in fields.as_object().into_iter().flatten() {
        object[key] = value.clone();
    }
    object
}

fn listener(case: &Value, socket: &Path) -> Value {
    let typed = |kind: &str, fields: &Value| {
        let config = with_fields(fields.clone(), &json!({ "@type": format!("{EXTENSIONS}.{kind}") }));
        json!({ "name": kind, "typed_config": config })
    };
    let added = case["filter"]["@type"].as_str().map(|kind| typed(&format!("filters.http.{kind}"), &case["filter"]));
    let filters: Vec<_> = added.into_iter().chain([typed("filters.http.router.v3.Router", &json!({}))]).collect();
    let route =
        json!({ "match": { "prefix": "/" }, "route": with_fields(json!({ "cluster": "silent" }), &case["route"]) });
    let format = json!({ "text_format_source": { "inline_string": "%RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS%\n" } });
    let log = json!({ "path": socket.with_extension("log"), "log_format": format });
    let manager = json!({
        "stat_prefix": "s",
        "access_log": [typed("access_loggers.file.v3.FileAccessLog", &log)],
        "route_config": { "validate_clusters": false, "virtual_hosts": [{ "name": "v", "domains": ["*"], "routes": [route] }] },
        "http_filters": filters,
    });
    let manager = with_fields(manager, &case["manager"]);
    let filter = typed("filters.network.http_connection_manager.v3.HttpConnectionManager", &manager);
    json!({ "address": { "pipe": { "path": socket } }, "filter_chains": [{ "filters": [filter] }] })
}

fn clusters(folder: &Path) -> Value {
    let cluster = |name: &str, socket: &str, fields: Value| {
        let endpoint = json!({ "endpoint": { "address": { "pipe": { "path": folder.join(socket) } } } });
        let assignment = json!({ "cluster_name": name, "endpoints": [{ "lb_endpoints": [endpoint] }] });
        with_fields(json!({ "name": name, "load_assignment": assignment }), &fields)
    };
    let mut dropping = cluster("dropping", "silent", Value::Null);
    dropping["load_assignment"]["policy"] =
        json!({ "drop_overloads": [{ "category": "all", "drop_percentage": { "numerator": 100 } }] });
    json!([
        cluster("silent", "silent", Value::Null),
        cluster("closed", "closed", Value::Null),
        cluster("hurried", "silent", json!({ "common_http_protocol_options": { "max_stream_duration": "0.1s" } })),
        cluster("full", "silent", json!({ "circuit_breakers": { "thresholds": [{ "max_pending_requests": 0 }] } })),
        dropping,
        { "name": "empty" },
    ])
}
