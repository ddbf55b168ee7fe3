// The view `why`: what went wrong with the flows that the filter accepts, grouped by cause as in `mesh-tracer why`.

import { badge, html } from "./classes.js";
import { describeCaveat, showFix } from "./detail.js";
import { countOf, fullRecord } from "./flows.js";
import { describeProblems } from "./problems.js";
import { BY_REQUEST } from "./reasons.js";
import { findLastCounted, indexSuccesses, judgeState } from "./state.js";

/** The number of client-server pairs that are shown for each cause. */
const MAX_PAIRS = 5;
/** The number of causes that are shown. */
const MAX_CAUSES = 25;
const HEADINGS = ["#", "State", "Last (UTC)", "Count", "From", "To", "Reason (cause)"];

/** The failures that no daemon can see. */
const UNSEEN = "Not visible: answers inside the application's own TLS; encrypted DNS, and look-ups of other records than addresses.";

/** The key of the problem that the user chose in the table. It outlasts a redraw. */
let chosenKey = null;

/** Returns the times of the first and the last flow, with dates if they are on different days. */
function describeRange(first, last) {
  const start = first.slice(0, 10) === last.slice(0, 10) ? 11 : 0;
  const [from, to] = [first, last].map((time) => time.slice(start, 19).replace("T", " "));
  return from === to ? from : `${from} to ${to}`;
}

/** Returns the problems with their states. Those that still fail come first. Within a state, rejected flows come
    first, and then the largest problem. */
function sortProblems(problems, allFlows, { now, sampled }) {
  const successes = indexSuccesses(problems.flatMap((problem) => problem.failed), allFlows);
  const judged = problems.map((problem) => {
    const lastCounted = findLastCounted(problem.failed, sampled);
    return { ...problem, isSampled: lastCounted > 0, state: judgeState(problem.flow, problem.failed, successes, now, lastCounted) };
  });
  const rank = (problem) => problem.flow.class === "rejected" ? 0 : 1;
  return judged.sort((a, b) => a.state.rank - b.state.rank || rank(a) - rank(b) || b.count - a.count);
}

/** `allClear` has the server's words for flows without a problem, or is null if flows may be missing. */
function describeTotals(groups, flows, tally, { allClear, since }) {
  if (flows.length === 0) return "No flow passes the filter.";
  if (groups.length === 0) {
    const seen = `${countOf(tally.flows, "flow")} since ${since.slice(0, 19).replace("T", " ")} UTC`;
    return allClear === null ? `No failures seen in ${seen}, but this answer is incomplete.` : `${allClear} in ${seen}.`;
  }
  const failing = groups.filter((group) => group.state.name === "failing").length;
  return `${describeProblems(tally)}${failing > 0 ? `; ${countOf(failing, "problem")} still failing` : ""}`;
}

/** Shows the problems of `flows` in `view`: a table, and the details of one of them. `allFlows` also has the flows that
    the filter hides, because they may explain the others. `tally` is the result of `findTally` for `flows`.
    `coverage` has `limitations` (the reasons why flows may be missing), `since` and `now` (the covered time),
    `allClear`, and `sampled` (the pods of which failures were only counted). */
export function showWhy(view, flows, allFlows, tally, filter, coverage, onOpen) {
  const groups = sortProblems(tally.problems, allFlows, coverage);
  const shown = groups.slice(0, MAX_CAUSES);
  const ownFix = ({ flow }) => flow.match === null ? null : fullRecord(flow).failure.fix;
  // A fix repairs the route. If a flow has a symptom, its route already works, so there is nothing to fix.
  const fixable = shown.filter((group) => !group.flow.symptom && !ownFix(group));
  // Request the fixes of all groups at once. Fixes that are computed separately could undo each other.
  let request = null;
  const fixes = () => request ??= fetchFixes(fixable).catch((error) => {
    request = null;
    throw error;
  });
  const details = html("div", {});
  const rows = shown.map((group, index) => showRow(group, index + 1, () => {
    chosenKey = group.key;
    choose(index);
  }));
  const choose = (index) => {
    const group = shown[index];
    rows.forEach((row, other) => row.setAttribute("aria-current", other === index));
    details.replaceChildren(showCause(group, onOpen, async () => ownFix(group) ?? (await fixes())[fixable.indexOf(group)]));
  };
  if (shown.length > 0) choose(Math.max(0, shown.findIndex((group) => group.key === chosenKey)));
  const { limitations } = coverage;
  view.replaceChildren(
    html("p", { class: "empty" }, filter === "" ? "Enter a pod, a workload or a Service above to see only its flows." : `Filter: ${filter}`),
    html("p", { role: "status" }, html("strong", {}, describeTotals(groups, flows, tally, coverage))),
    groups.length === 0 ? html("p", { class: "empty" }, UNSEEN) : html("table", { class: "problems" },
      html("thead", {}, html("tr", {}, ...HEADINGS.map((heading) => html("th", {}, heading)))), html("tbody", {}, ...rows)),
    groups.length > MAX_CAUSES ? html("p", { class: "empty" }, `${countOf(groups.length - MAX_CAUSES, "more problem")}. Use a filter to see them.`) : "",
    tally.strays > 0 ? html("p", { class: "empty" }, `Not counted: ${countOf(tally.strays, "failed call")} of scanners or broken outside clients at gateways.`) : "",
    tally.deleted.length > 0 ? html("p", { class: "empty" }, `Not counted: failures in deleted namespaces (${tally.deleted.join(", ")}). Filter by a namespace to see them.`) : "",
    details,
    limitations.length > 0 ? html("div", { class: "empty" }, html("strong", {}, "This answer is incomplete"), html("ul", {}, ...limitations.map((text) => html("li", {}, text)))) : "");
}

function formatTime(milliseconds) {
  return new Date(milliseconds).toISOString().slice(11, 19);
}

function showRow({ flow, state, isHidden, isSampled, last, count, callers, to }, number, onChoose) {
  const [caller] = [...callers].sort();
  const style = { failing: "rejected", ongoing: "undetermined" }[state.name] ?? "";
  const colon = to.lastIndexOf(":");
  // The button makes the row reachable by keyboard. Its click also reaches the row.
  return html("tr", { onclick: onChoose },
    html("td", { class: "whole" }, html("button", { "aria-label": `Show problem ${number}` }, String(number))),
    html("td", { class: `whole ${style}` }, state.name === "fixed" ? `fixed ${formatTime(state.worksSince)}` : isHidden && state.name === "failing" ? "retried" : state.name),
    html("td", { class: "whole" }, last.slice(11, 19)),
    html("td", { class: "whole" }, `${count}${isSampled ? "+" : ""}`),
    html("td", {}, callers.size > 1 ? `${caller} and ${callers.size - 1} more` : caller),
    html("td", {}, to.slice(0, colon), html("span", { class: "whole" }, to.slice(colon))),
    html("td", {}, flow.class === "undetermined" ? `undetermined: ${flow.why}` : flow.why));
}

function describeState({ name, worksSince }, flow) {
  if (name === "stopped?") return "No call has failed since, but none was seen to work. The client may have given up, or be waiting.";
  if (worksSince === null) return null;
  if (name === "stopped" && (flow.symptom || BY_REQUEST.has(flow.reason))) {
    return `This has stopped, and calls succeed since ${formatTime(worksSince)}. No record shows whether they have the same path and headers.`;
  }
  return `${name === "fixed" ? "A change has fixed this" : "This has stopped"}: the same calls work since ${formatTime(worksSince)}.`;
}

/** Returns a `FixReport` of `tracer-api` for each group. */
async function fetchFixes(groups) {
  const ids = ({ pairs }) => mostFrequent(pairs).map(([, { flow }]) => flow.id).join("+");
  const response = await fetch(`fixes/${groups.map(ids).join(",")}`);
  const text = await response.text();
  if (!response.ok) throw new Error(JSON.parse(text).error);
  return text.trimEnd().split("\n").map((line) => JSON.parse(line));
}

function mostFrequent(pairs) {
  return [...pairs].sort(([, a], [, b]) => b.count - a.count).slice(0, MAX_PAIRS);
}

/** Shows one group. `findFix()` returns its `FixReport`. */
function showCause({ flow, to, state, count, counted, hasRequests, isHidden, isSampled, responses, first, last, pairs }, onOpen, findFix) {
  const { symptom, ...record } = fullRecord(flow);
  const { explanation, remedy } = flow.isFailure ? record : symptom ?? record;
  const got = responses.size > 0 ? ` (${[...responses].join(", ")})` : "";
  const [stateText, isFixed] = [describeState(state, flow), state.name === "fixed"];
  const countedPairs = new Set(counted.map(({ pair }) => pair));
  const fix = html("div", {});
  const button = html("button", {
    onclick: () => {
      // `main.js` does not redraw the view while an element has `data-open`. A redraw would remove the patch.
      const isOpen = fix.toggleAttribute("data-open");
      button.textContent = isOpen ? "Hide the patch" : "Show a patch";
      if (!isOpen) return fix.replaceChildren();
      findFix().then(
        (report) => {
          if (!fix.hasAttribute("data-open")) return;
          const why = report.unknown ? `no patch: ${report.unknown}` : "No patch can repair this. See the advice above.";
          const parts = showFix(report);
          const notes = (report.caveats ?? []).map((caveat) => html("p", { class: "quiet small" }, describeCaveat(caveat, report.gaps)));
          const advice = [report.explanation, report.remedy].filter(Boolean).map((text) => html("p", {}, text));
          fix.replaceChildren(...advice, ...notes, ...(parts.length > 0 ? parts : [html("p", { class: "quiet" }, why)]));
        },
        (error) => { if (fix.hasAttribute("data-open")) fix.replaceChildren(html("p", { class: "quiet" }, `no patch: ${error.message}`)); });
    },
  }, "Show a patch");
  return html("article", { class: "cause" },
    html("h2", {}, badge(flow.class), html("span", {}, flow.why)),
    html("div", { class: "quiet" }, `${isSampled ? "at least " : ""}${countOf(count, isHidden ? "error" : hasRequests ? "request" : "flow")} to ${to}${got}, ${describeRange(first, last)} UTC`),
    html("ul", {}, ...mostFrequent(pairs).map(([pair, { count, flow }]) =>
      html("li", {}, html("span", {}, String(count)), html("button", { onclick: () => onOpen(flow) }, countedPairs.has(pair) ? pair : `${pair} (the same requests, as the other node saw them)`)))),
    pairs.size > MAX_PAIRS ? html("div", { class: "quiet small" }, `and ${pairs.size - MAX_PAIRS} more`) : null,
    record.gateway?.ended_by ? html("p", {}, `Ended by: ${record.gateway.ended_by}`) : null,
    html("p", {}, explanation),
    isHidden ? html("p", {}, "No record shows that the client saw these errors. Its proxy has probably retried the requests.") : null,
    stateText === null ? null : html("p", {}, stateText),
    isFixed ? null : html("p", { class: "remedy" }, `To do: ${remedy}`),
    symptom || isFixed ? null : button, fix);
}
