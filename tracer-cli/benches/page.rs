//! Measures the page in Chromium, while a user scrolls and filters 10,000 flows and new ones arrive. Fails if the first
//! paint takes a second, or a task of the page's main thread 50 ms.

#![expect(clippy::unwrap_used, reason = "in the modules of the tests")]

#[expect(dead_code, reason = "shared with the tests")]
#[path = "../tests/commands/page/chromium.rs"]
mod chromium;
#[expect(dead_code, reason = "shared with the tests")]
#[path = "../tests/commands/page/fake_daemon.rs"]
mod fake_daemon;
#[path = "../tests/commands/page/visit.rs"]
mod visit;

use chromium::Tab;
use serde_json::{Value, json};

/// In milliseconds. Until a task ends, the page cannot react to keys or draw a frame.
const MAX_TASK: f64 = 50.0;
/// In milliseconds.
const MAX_FIRST_PAINT: f64 = 1000.0;

fn main() {
    let (daemon, _page, mut tab) = visit::open_many_flows();
    let paint = tab.eval("performance.getEntriesByName('first-contentful-paint')[0].startTime");
    let paint = paint.as_f64().expect("a time");
    tab.start_task_timing();
    visit::browse(&daemon, &mut tab);
    let tasks = tab.stop_task_timing();
    // The limit is for the processor time, because the elapsed time includes waiting for other processes.
    let longest = tasks.iter().map(|(processor, _)| *processor).fold(0.0, f64::max);
    let (count, slow) = (tasks.len(), tasks.iter().filter(|(_, elapsed)| *elapsed > MAX_TASK).count());
    println!("first paint {paint:.0} ms");
    println!("{count} tasks, the longest {longest:.1} ms, {slow} over {MAX_TASK} ms of elapsed time");
    assert!(count > 1000 && longest < MAX_TASK, "{count} tasks, the longest {longest} ms");
    assert!(paint < MAX_FIRST_PAINT, "first paint after {paint} ms");
}

impl Tab {
    /// Starts to measure the tasks of the page's main thread.
    fn start_task_timing(&mut self) {
        let config = json!({"traceConfig": {"includedCategories": ["toplevel", "__metadata"]}});
        self.send("Tracing.start", &config, "");
    }

    /// Returns the processor time and the elapsed time of each task, in milliseconds.
    fn stop_task_timing(&mut self) -> Vec<(f64, f64)> {
        self.events.clear();
        self.send("Tracing.end", &json!({}), "");
        while !self.events.iter().any(|event| event["method"] == "Tracing.tracingComplete") {
            let event = self.next_message();
            self.events.push_back(event);
        }
        let all: Vec<&Value> =
            self.events.iter().filter_map(|event| event["params"]["value"].as_array()).flatten().collect();
        let is_main_thread =
            |event: &&&Value| event["name"] == "thread_name" && event["args"]["name"] == "CrRendererMain";
        let main_threads: Vec<_> =
            all.iter().filter(is_main_thread).map(|event| (&event["pid"], &event["tid"])).collect();
        let tasks = all.iter().filter(|event| {
            event["name"].as_str().is_some_and(|name| name.ends_with("RunTask"))
                && main_threads.contains(&(&event["pid"], &event["tid"]))
        });
        let ms = |time: &Value| time.as_f64().map(|micros| micros / 1e3);
        tasks
            .filter_map(|task| {
                let elapsed = ms(&task["dur"])?;
                Some((ms(&task["tdur"]).unwrap_or(elapsed), elapsed))
            })
            .collect()
    }
}
