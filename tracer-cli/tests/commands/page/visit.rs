//! A visit to a page with many flows. A test checks what it shows, and the benchmark `page` measures it.

use super::chromium::Tab;
use super::fake_daemon::{FakeDaemon, PageProcess, explanation, flow_lines};

const FLOWS: usize = 10_000;

/// Returns a tab that shows 10,000 flows, and their source.
pub(crate) fn open_many_flows() -> (FakeDaemon, PageProcess, Tab) {
    let daemon = FakeDaemon::start(flow_lines(0, FLOWS), explanation());
    let (page, mut tab) = (PageProcess::open_since_start(&daemon), Tab::open());
    tab.go(&format!("{}#view=flows", page.url));
    tab.until("document.getElementById('count').textContent.startsWith('10,000 records')");
    (daemon, page, tab)
}

/// Scrolls, filters and changes the view in the tab of `open_many_flows`.
pub(crate) fn browse(daemon: &FakeDaemon, tab: &mut Tab) {
    let sender = daemon.clients.recv().unwrap();
    // Scroll through the whole list while new flows arrive.
    let mut number = FLOWS;
    for round in 0..20 {
        sender.send(flow_lines(number, number + 100)).unwrap();
        number += 100;
        let to = if round % 2 == 0 { "list.scrollHeight" } else { "0" };
        tab.eval(&format!(
            "new Promise((done) => {{ const list = document.getElementById('list'); const [from, to] = [list.scrollTop, {to}]; \
             let step = 0; const go = () => {{ step += 1; list.scrollTop = from + (to - from) * step / 20; \
             if (step < 20) requestAnimationFrame(go); else done(); }}; go(); }})"
        ));
    }
    tab.until("document.getElementById('count').textContent.startsWith('12,000 records')");
    // Each letter changes the filter.
    tab.press("/");
    for letter in "web-0 class:rejected".chars() {
        tab.type_in(&letter.to_string());
    }
    tab.until("document.getElementById('count').textContent.includes('hidden by the filter')");
    tab.press("Escape");
    for view in ["2", "3", "1"] {
        tab.press(view);
        if view == "2" {
            wait_for_answer(tab);
        }
        tab.eval("new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))");
    }
}

/// Waits for the answer, however long the server takes.
pub(crate) fn wait_for_answer(tab: &mut Tab) {
    tab.until("document.getElementById('view-why').hasAttribute('aria-busy')");
    tab.eval(
        "new Promise((done) => { const look = () => document.getElementById('view-why').ariaBusy === 'false' ? done() \
         : setTimeout(look, 10); look(); })",
    );
}
