//! Controls Chromium through the DevTools protocol: JSON messages in two pipes. Each message ends with a zero byte.

use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

const PROGRAM: &str = "chromium";
const FLAGS: &str = "--headless --no-sandbox --disable-gpu --disable-background-networking --disable-component-update \
                     --disable-sync --disable-dev-shm-usage --no-first-run --no-default-browser-check --remote-debugging-pipe";

/// A tab in a browser of its own. Dropping the tab ends the browser.
pub(crate) struct Tab {
    browser: Child,
    requests: File,
    messages: BufReader<File>,
    session: String,
    request_count: u64,
    /// The DevTools events that arrived while `send` waited for the answer to a request.
    pub(crate) events: VecDeque<Value>,
    _dir: tempfile::TempDir,
}

impl Tab {
    /// Starts a browser with an empty tab of 1280 by 800 pixels.
    pub(crate) fn open() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (request_pipe, message_pipe) = (dir.path().join("requests"), dir.path().join("messages"));
        for pipe in [&request_pipe, &message_pipe] {
            mknodat(CWD, pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        }
        // A benchmark measures durations, so the browser gets a high priority. Chromium expects the two pipes as
        // its file descriptors 3 and 4.
        let browser = Command::new("sh")
            .args([
                "-c",
                &format!(
                    "exec nice -n -10 {PROGRAM} {FLAGS} --user-data-dir=\"$0/profile\" about:blank 3<\"$0/requests\" 4>\"$0/messages\""
                ),
            ])
            .arg(dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let requests = OpenOptions::new().write(true).open(request_pipe).unwrap();
        let messages = BufReader::new(File::open(message_pipe).unwrap());
        let session = String::new();
        let mut tab =
            Self { browser, requests, messages, session, request_count: 0, events: VecDeque::new(), _dir: dir };
        let target = tab.call("Target.createTarget", &json!({"url": "about:blank"}));
        let attached = tab.call("Target.attachToTarget", &json!({"targetId": target["targetId"], "flatten": true}));
        attached["sessionId"].as_str().unwrap().clone_into(&mut tab.session);
        for domain in ["Page", "Runtime", "Network"] {
            tab.call(&format!("{domain}.enable"), &json!({}));
        }
        tab.resize(1280, 800);
        tab
    }

    pub(crate) fn resize(&mut self, width: u32, height: u32) {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", &size);
    }

    /// Sets the preferred colour scheme of the system: `light` or `dark`.
    pub(crate) fn prefer(&mut self, scheme: &str) {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.call("Emulation.setEmulatedMedia", &features);
    }

    /// Opens a URL.
    pub(crate) fn go(&mut self, url: &str) {
        let answer = self.call("Page.navigate", &json!({"url": url}));
        assert!(answer.get("errorText").is_none(), "{url}: {answer}");
    }

    /// Returns the value of a JavaScript expression. If the value is a promise, waits for its result.
    pub(crate) fn eval(&mut self, expression: &str) -> Value {
        let params = json!({"expression": expression, "awaitPromise": true, "returnByValue": true});
        let answer = self.call("Runtime.evaluate", &params);
        assert!(answer.get("exceptionDetails").is_none(), "{expression}: {answer}");
        answer["result"]["value"].clone()
    }

    /// Waits until the condition is true. Fails after ten seconds.
    pub(crate) fn until(&mut self, condition: &str) {
        let is_true = self.eval(&format!(
            "new Promise((done) => {{ const begun = performance.now(); const look = () => {{ \
             let held = false; try {{ held = Boolean({condition}); }} catch {{ }} \
             if (held || performance.now() - begun > 10000) done(held); else setTimeout(look, 10); }}; look(); }})"
        ));
        if is_true != json!(true) {
            let page = self.eval("document.body?.innerText.slice(0, 2000)");
            panic!("not true within ten seconds: {condition}\n{page}");
        }
    }

    /// Presses a key: `Enter`, `Escape`, or a character.
    pub(crate) fn press(&mut self, key: &str) {
        let text = match key {
            "Enter" => "\r",
            key if key.chars().count() == 1 => key,
            _ => "",
        };
        self.call("Input.dispatchKeyEvent", &json!({"type": "keyDown", "key": key, "text": text}));
        self.call("Input.dispatchKeyEvent", &json!({"type": "keyUp", "key": key}));
    }

    pub(crate) fn type_in(&mut self, text: &str) {
        self.call("Input.insertText", &json!({"text": text}));
    }

    /// Returns all URLs that the page has requested.
    pub(crate) fn requested_urls(&mut self) -> Vec<String> {
        // Make a dummy request. While `send` waits for the answer, it moves all pending events into `self.events`.
        self.eval("1");
        let requests = self.events.iter().filter(|event| event["method"] == "Network.requestWillBeSent");
        requests.map(|event| event["params"]["request"]["url"].as_str().unwrap().to_owned()).collect()
    }

    /// Returns all exceptions and error messages of the page.
    pub(crate) fn errors(&mut self) -> Vec<String> {
        // Make a dummy request. While `send` waits for the answer, it moves all pending events into `self.events`.
        self.eval("1");
        let is_error = |event: &&Value| {
            event["method"] == "Runtime.exceptionThrown"
                || (event["method"] == "Runtime.consoleAPICalled" && event["params"]["type"] == "error")
        };
        self.events.iter().filter(is_error).map(ToString::to_string).collect()
    }

    /// Returns a PNG in base64.
    pub(crate) fn screenshot(&mut self) -> String {
        self.call("Page.captureScreenshot", &json!({"format": "png"}))["data"].as_str().unwrap().to_owned()
    }

    /// Sends a request to the tab.
    fn call(&mut self, method: &str, params: &Value) -> Value {
        let session = self.session.clone();
        self.send(method, params, &session)
    }

    /// An empty `session` addresses the browser itself.
    pub(crate) fn send(&mut self, method: &str, params: &Value, session: &str) -> Value {
        self.request_count += 1;
        let mut message = json!({"id": self.request_count, "method": method, "params": *params});
        if !session.is_empty() {
            message["sessionId"] = json!(session);
        }
        let mut bytes = message.to_string().into_bytes();
        bytes.push(0);
        self.requests.write_all(&bytes).unwrap();
        loop {
            let answer = self.next_message();
            if answer["id"] == self.request_count {
                assert!(answer.get("error").is_none(), "{method}: {answer}");
                return answer["result"].clone();
            }
            self.events.push_back(answer);
        }
    }

    pub(crate) fn next_message(&mut self) -> Value {
        let mut message = Vec::new();
        self.messages.read_until(0, &mut message).unwrap();
        assert_eq!(message.pop(), Some(0), "the browser must keep running and end each message with a zero byte");
        serde_json::from_slice(&message).unwrap()
    }
}

impl Drop for Tab {
    fn drop(&mut self) {
        let _ = self.browser.kill();
        let _ = self.browser.wait();
    }
}
