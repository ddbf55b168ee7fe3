//! Tests that the view Why draws the answer of `mesh-tracer why`.

use super::{lock, open_tab, save_screenshot};
use crate::page::answers::ask;
use crate::page::chromium::Tab;
use crate::page::fake_daemon::PageProcess;
use crate::page::incident::{REMEDY, list_records, open_incident, survey_path};
use crate::page::recordings::{Recording, find_recordings};
use crate::page::visit::wait_for_answer;
use crate::why::flow_records::{answer, command, time};
use serde_json::{Value, json};

/// Defines `texts(selector, root)`.
const TEXTS: &str =
    "const texts = (name, root = document) => [...root.querySelectorAll(name)].map((own) => own.textContent);";

fn read_texts(tab: &mut Tab, selector: &str) -> Value {
    tab.eval(&format!("{{ {TEXTS} texts('{selector}') }}"))
}

/// Returns what the page shows, after a click on each row.
fn read_drawing(tab: &mut Tab) -> Value {
    wait_for_answer(tab);
    tab.eval(&format!(
        "{{ {TEXTS} const rows = [...document.querySelectorAll('.problems tbody tr')]; \
         const problems = rows.map((row) => {{ row.click(); return {{ \
           row: texts('.count, .to, .from', row), state: texts('.state', row)[0], reason: texts('.reason', row)[0], \
           advice: texts('.explanation .because, .explanation .remedy'), changes: texts('.changes li').length, \
           tree: [...document.querySelectorAll('.tree li')].map((hop) => [hop.ariaLevel - 1, ...texts('.count, .from, .to, .reason, .remark', hop)]) }}; }}); \
         rows[0]?.click(); \
         ({{ totals: texts('.summary'), gaps: texts('.gaps li'), witnesses: texts('.witnesses li').length, problems, \
            bars: [...document.querySelectorAll('.bar')].map((bar) => Number(bar.dataset.count)) }}) }}"
    ))
}

/// Compares the page with the output of `why -o json`.
fn assert_draws(tab: &mut Tab, answer: &Value, name: &str) {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut drawn = read_drawing(tab);
    let causes = list(&answer["causes"]);
    let mut problems = Vec::new();
    for (index, problem) in [list(&answer["earlier"]), list(&answer["troubles"])].concat().iter().enumerate() {
        let row = drawn["problems"]
            .get_mut(index)
            .unwrap_or_else(|| panic!("{name} lacks row {index}"))
            .as_object_mut()
            .unwrap();
        // The words of these two cells are more exact than the keys of the answer.
        let [state, reason] = ["state", "reason"].map(|key| text(&row.remove(key).unwrap()));
        let is_failing = problem["state"] == "failing" && ["retried", "predicted"].contains(&&*state);
        assert!(is_failing || state.starts_with(&text(&problem["state"])), "{name}: {state} for {problem}");
        let code =
            problem["symptom"].as_str().or(problem["reason"].as_str()).filter(|_| problem["connecting"] == false);
        assert!(!reason.is_empty() && reason.contains(code.unwrap_or_default()), "{name}: {reason} for {problem}");
        let number = json!(index + 1);
        let own = causes.iter().find(|cause| list(&cause["problems"]).contains(&number));
        let cause =
            own.or_else(|| causes.iter().find(|cause| list(&cause["path"]).iter().any(|hop| hop["problem"] == number)));
        let [path, changes] = ["path", "changes"].map(|key| cause.map_or_default(|cause| list(&cause[key])));
        let describe_hop = |hop: &Value| {
            json!([hop["depth"], text(&hop["count"]), hop["from"], hop["to"], hop["verdict"], hop["remark"]])
        };
        let count = if problem["count"] == 0 { "-".to_owned() } else { text(&problem["count"]) };
        let from = text(&problem["from"][0]) + if list(&problem["from"]).len() > 1 { ", ..." } else { "" };
        let remedy = (problem["state"] != "fixed").then(|| format!("To do: {}", text(&problem["remedy"])));
        problems.push(json!({
            "row": [count + if problem["sampled"] == true { "+" } else { "" }, from, problem["to"]],
            "advice": ([text(&problem["explanation"])].into_iter().chain(remedy).collect::<Value>()),
            "changes": changes.len(), "tree": path.iter().map(describe_hop).collect::<Value>(),
        }));
    }
    let describe_gap =
        |gap: &Value| format!("gap ({}): {}; {}", text(&gap["code"]), text(&gap["says"]), text(&gap["remedy"]));
    let expected = json!({
        "totals": [format!("{}: {}", text(&answer["subject"]), text(&answer["summary"]))],
        "gaps": list(&answer["gaps"]).iter().map(describe_gap).collect::<Value>(),
        "witnesses": list(&answer["witnesses"]).len(), "problems": problems,
        "bars": list(&answer["timeline"]["counts"]).into_iter().filter(|count| *count != 0).collect::<Value>(),
    });
    assert_eq!(drawn, expected, "{name}");
}

/// Returns whether there is such an element, and all of them are in the window and covered by nothing.
fn is_on_screen(tab: &mut Tab, selector: &str) -> bool {
    tab.eval(&format!(
        "{{ const all = [...document.querySelectorAll('{selector}')]; all.length > 0 && all.every((own) => {{ \
         const {{ left, top, right, bottom }} = own.getBoundingClientRect(); \
         return [[left + 4, top + 4], [right - 4, bottom - 4]].every(([x, y]) => own.contains(document.elementFromPoint(x, y))); }}) }}"
    )) == true
}

fn open_small_tab(page: &PageProcess, fragment: &str) -> Tab {
    let mut tab = open_tab(page, fragment);
    tab.resize(1280, 720);
    wait_for_answer(&mut tab);
    tab
}

fn assert_draws_each(recordings: &[Recording]) {
    let _lock = lock();
    let mut tab = Tab::open();
    tab.resize(1280, 720);
    for recording in recordings {
        let (page, name) = (recording.open_page(&[]), recording.folder.display().to_string());
        tab.go(&page.url);
        let mut answer = recording.ask_why(&[]);
        let [since, covered] = ["since", "covered_since"].map(|key| answer[key].as_str().map(|time| &time[..19]));
        if since == covered {
            answer = recording.ask_why_like(&ask(&page, "")["answer"]);
        }
        assert_draws(&mut tab, &answer, &name);
        let has_problems = read_texts(&mut tab, ".problems") != json!([]);
        assert!(!has_problems || is_on_screen(&mut tab, ".explanation .because, .explanation .remedy"), "{name}");
        if ["two-nodes/gateway-missing-secret", "day/pools", "day/healthy-shop", "kafka/round-1"]
            .iter()
            .any(|own| recording.folder.ends_with(own))
        {
            save_screenshot(&mut tab, &recording.folder.file_name().unwrap().to_string_lossy());
        }
    }
    assert_eq!(tab.errors(), [""; 0]);
}

#[test]
#[ignore = "full: 2 min, in a real Chromium"]
fn draws_the_answer_of_why_on_two_nodes() {
    assert_draws_each(&find_recordings("failures/two-nodes", 78));
}

#[test]
#[ignore = "full: 3 min, in a real Chromium"]
fn draws_the_answer_of_why_for_the_other_failures() {
    let mut recordings = find_recordings("failures", 249);
    recordings.retain(|own| !own.folder.parent().unwrap().ends_with("two-nodes"));
    assert_draws_each(&recordings);
}

#[test]
#[ignore = "full: 1 min, in a real Chromium"]
fn draws_the_answer_of_why_for_real_software() {
    assert_draws_each(&find_recordings("day", 5));
    assert_draws_each(&find_recordings("apps", 10));
}

#[test]
#[ignore = "full: 10 s, in a real Chromium"]
fn draws_a_chain_with_its_change_beside_thirty_problems() {
    let _lock = lock();
    let (daemon, page) = open_incident(&list_records(26), &survey_path());
    let ask_why = |args: &[&str]| {
        answer(
            &command(args).args(["-o", "json", "--since", &time(0), "--socket"]).arg(daemon.socket()).output().unwrap(),
        )
    };
    let mut tab = open_small_tab(&page, "");
    assert_draws(&mut tab, &ask_why(&[]), "all pods");
    assert_eq!(read_texts(&mut tab, ".problems tbody tr").as_array().unwrap().len(), 30);
    assert_eq!(read_texts(&mut tab, ".remedy"), json!([format!("To do: {REMEDY}")]));
    assert_eq!(
        read_texts(&mut tab, ".tree .from"),
        json!(["shop/edge", "shop/front", "shop/checkout", "shop/payment"])
    );
    assert_eq!(read_texts(&mut tab, ".tree [data-role=cause] .to"), json!(["shop/ledger:8080"]));
    assert_eq!(read_texts(&mut tab, ".reach"), json!(["2026-11-23 10:00:00 to 10:15:00 UTC, reported by n1"]));
    let change = json!([
        "AuthorizationPolicy shop/ledger was changed by argocd-controller at 10:09:48, 12s before the failures began."
    ]);
    assert_eq!((&read_texts(&mut tab, ".changes li"), &read_texts(&mut tab, ".moment title")), (&change, &change));
    // The mark is at 588 of about 900 seconds.
    let place = tab.eval("parseFloat(document.querySelector('.moment').getAttribute('x'))").as_f64().unwrap();
    assert!((64.0..66.0).contains(&place), "{place}");
    assert!(is_on_screen(&mut tab, ".summary, .timeline, .because, .remedy, .changes, .tree"));
    assert_eq!(
        tab.eval("['classes', 'records'].map((id) => document.getElementById(id).checkVisibility())"),
        json!([false, false])
    );
    save_screenshot(&mut tab, "thirty-light");
    tab.prefer("dark");
    for _ in 0..40 {
        tab.press("j");
    }
    assert_eq!(read_texts(&mut tab, ".problems [aria-current=true] button"), json!(["30"]));
    assert!(is_on_screen(&mut tab, ".summary, .problems [aria-current=true], .because, .remedy, .patch"));
    save_screenshot(&mut tab, "thirty-dark");

    tab.prefer("light");
    tab.press("/");
    tab.type_in("shop/front");
    tab.press("Enter");
    assert_draws(&mut tab, &ask_why(&["shop/front"]), "shop/front");
    assert!(tab.eval("location.hash").as_str().unwrap().contains("subject=shop%2Ffront"));
    tab.eval("document.activeElement.blur()");
    save_screenshot(&mut tab, "chain-light");
    // The picture in `docs/oncall.md`.
    tab.resize(1280, 516);
    save_screenshot(&mut tab, "page");
    tab.eval("document.querySelector('.tree button').click()");
    assert_eq!(read_texts(&mut tab, ".tree [aria-current=true] .from"), json!(["shop/edge"]));
    tab.resize(600, 800);
    assert!(is_on_screen(&mut tab, ".because, .remedy"));
    save_screenshot(&mut tab, "chain-narrow");
    assert_eq!(tab.errors(), [""; 0]);
}

#[test]
#[ignore = "full: 10 s, in a real Chromium"]
fn answers_about_a_typed_host_and_shows_a_refused_question() {
    let _lock = lock();
    let recording = &find_recordings("failures/two-nodes/gateway-application-500", 1)[0];
    let page = recording.open_page(&[]);
    let mut tab = open_small_tab(&page, "");
    assert_eq!(read_texts(&mut tab, ".summary"), json!(["all pods: 4 requests failed"]));
    let host = recording.ask_why(&[])["troubles"][0]["hosts"][0].as_str().unwrap().to_owned();
    let type_subject = |tab: &mut Tab, subject: &str| {
        tab.press("Escape");
        tab.press("/");
        tab.type_in(subject);
        tab.press("Enter");
        wait_for_answer(tab);
    };
    type_subject(&mut tab, "a/b/c/<b>d");
    assert!(is_on_screen(&mut tab, ".error") && read_texts(&mut tab, ".error").to_string().contains("<b>d"));
    assert_eq!(read_texts(&mut tab, ".summary, .error b"), json!([]));
    type_subject(&mut tab, &format!("http://{host}/cart"));
    assert_draws(&mut tab, &recording.ask_why(&[&host]), &host);
    assert!(!is_on_screen(&mut tab, ".error"));
    save_screenshot(&mut tab, "host-light");
    assert_eq!(tab.errors(), [""; 0]);
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn draws_a_route_that_is_only_predicted_to_fail() {
    let _lock = lock();
    let fault = json!({"reason": "no-route", "cause": null, "ended_at": "gateway", "explanation": "No route matches.",
                       "remedy": "Add a route.", "fix": {"patch": null, "patched": null, "commands": []}});
    let mut survey = survey_path();
    survey["routes"] = json!([{
        "url": "https://shop.example/cart", "object": {"kind": "VirtualService", "namespace": "shop", "name": "site"},
        "gateway": {"namespace": "edge", "workload": "gateway", "host": "shop.example"}, "clusters": [], "fault": fault,
    }]);
    let (_daemon, page) = open_incident(&list_records(0)[..40], &survey);
    let mut tab = open_small_tab(&page, "#subject=shop.example");
    assert_draws(&mut tab, &ask(&page, "subject=shop.example")["answer"], "shop.example");
    assert_eq!(
        read_texts(&mut tab, ".problems .state, .problems .count, .explanation .class"),
        json!(["predicted", "-", "PREDICTED"])
    );
    save_screenshot(&mut tab, "predicted-light");
    assert_eq!(tab.errors(), [""; 0]);
}

#[test]
#[ignore = "full: 20 s, in a real Chromium"]
fn asks_again_only_while_the_view_is_shown_and_marks_an_old_answer() {
    let _lock = lock();
    let (daemon, page) = open_incident(&list_records(26), &survey_path());
    let mut tab = open_tab(&page, "#view=flows");
    tab.until("document.getElementById('state').textContent === 'live, n1'");
    // The test decides when a pause of the view has passed.
    tab.eval("{ const wait = setTimeout; window.setTimeout = (run, pause) => pause >= 10000 ? (window.endPause = run, 0) : wait(run, pause); }");
    let count_questions = |tab: &mut Tab| tab.requested_urls().iter().filter(|url| url.contains("/why?")).count();
    assert_eq!(count_questions(&mut tab), 0);
    tab.press("2");
    wait_for_answer(&mut tab);
    tab.eval("document.querySelectorAll('.problems button')[28].click(); endPause()");
    wait_for_answer(&mut tab);
    assert_eq!(count_questions(&mut tab), 2);
    assert_eq!(read_texts(&mut tab, ".problems [aria-current=true] button"), json!(["29"]));
    assert!(is_on_screen(&mut tab, ".problems [aria-current=true]"));
    tab.press("1");
    tab.eval("endPause()");
    assert_eq!(count_questions(&mut tab), 2);
    drop(daemon);
    tab.press("2");
    tab.until(
        "document.querySelector('.error:not([hidden])').textContent.startsWith('The answer below is out of date: ')",
    );
    assert!(is_on_screen(&mut tab, ".error, .remedy"));
}

#[test]
#[ignore = "full: 5 s, in a real Chromium"]
fn draws_markup_from_records_and_objects_as_text() {
    const MARKUP: &str = "\"><img src=x onerror=window.isHacked=true><b>";
    let _lock = lock();
    let (mut records, mut survey) = (list_records(0), survey_path());
    for record in records.iter_mut().filter(|record| record["class"] == "rejected") {
        let long = format!("{MARKUP}{}", "w".repeat(300));
        (record["explanation"], record["remedy"], record["cause"]) = (json!(long), json!(MARKUP), json!(MARKUP));
        record["server"]["pod"] = json!(MARKUP);
        record["failure"]["fix"] =
            json!({"patch": null, "patched": null, "commands": [format!("kubectl {MARKUP}")], "warnings": [MARKUP]});
    }
    survey["changes"][0]["manager"] = json!(MARKUP);
    let (_daemon, page) = open_incident(&records, &survey);
    let mut tab = open_small_tab(&page, "");
    for place in [
        ".because",
        ".remedy",
        ".verdict",
        ".problems .reason",
        ".tree",
        ".changes",
        ".moment title",
        ".examples",
        ".patch",
    ] {
        let texts = read_texts(&mut tab, place);
        assert!(texts.to_string().contains("<img"), "{place}: {texts}");
    }
    assert_eq!(tab.eval("[document.querySelectorAll('img, b').length, 'isHacked' in window]"), json!([0, false]));
    assert!(is_on_screen(&mut tab, ".because, .remedy"));
    // Only a cluster has witnesses, so the test adds them to the server's answer.
    let notes = json!([true, false].map(|heard| json!({"witness": "access-log", "heard": heard, "says": MARKUP})));
    tab.eval(&format!(
        "{{ const ask = fetch; window.fetch = async (...request) => {{ const page = await (await ask(...request)).json(); \
         page.answer.witnesses = {notes}; return Response.json(page); }}; document.querySelector('#question button').click(); }}"
    ));
    wait_for_answer(&mut tab);
    assert_eq!(read_texts(&mut tab, ".witnesses li"), json!(vec![format!("Witness: {MARKUP}"); 2]));
    assert!(is_on_screen(&mut tab, ".unheard li"));
    save_screenshot(&mut tab, "hostile-light");
    assert_eq!(tab.errors(), [""; 0]);
}
