// The view `why`: what went wrong with the flows that the filter accepts, grouped by cause as in `mesh-tracer why`.

import { badge, html } from "./classes.js";
import { showFix } from "./detail.js";
import { countFlows, countOf, fullRecord } from "./flows.js";

/** The number of client-server pairs that are shown for each cause. */
const MAX_PAIRS = 5;
/** The number of causes that are shown. */
const MAX_CAUSES = 25;

/** Returns the times of the first and the last flow, with dates if they are on different days. */
function describeRange(first, last) {
  const start = first.slice(0, 10) === last.slice(0, 10) ? 11 : 0;
  const [from, to] = [first, last].map((time) => time.slice(start, 19).replace("T", " "));
  return from === to ? from : `${from} to ${to}`;
}

/** Returns groups `{ flow, to, count, first, last, pairs }`. The groups of rejected flows come first, then all others.
    Within each of these two parts, the largest group comes first. */
function groupByCause(flows) {
  const groups = new Map();
  for (const flow of flows) {
    if (flow.class !== "rejected" && flow.class !== "undetermined" && !flow.symptom) continue;
    const key = `${flow.class} ${flow.why} ${flow.destination}`;
    let group = groups.get(key);
    if (group === undefined) groups.set(key, group = { to: flow.destination, count: 0, first: flow.time, last: flow.time, pairs: new Map() });
    group.count += flow.count;
    group.flow = flow;
    // `flows` is not always sorted by time: when a newer record updates a flow, the flow keeps its place in the array.
    if (flow.time < group.first) group.first = flow.time;
    if (flow.time > group.last) group.last = flow.time;
    const pair = group.pairs.get(flow.pair);
    if (pair === undefined) group.pairs.set(flow.pair, { count: flow.count, flow });
    else Object.assign(pair, { count: pair.count + flow.count, flow });
  }
  const rank = (group) => group.flow.class === "rejected" ? 0 : 1;
  return [...groups.values()].sort((a, b) => rank(a) - rank(b) || b.count - a.count);
}

/** Shows the causes in `view`. `limitations` are the reasons why flows may be missing. */
export function showWhy(view, flows, filter, limitations, onOpen) {
  const groups = groupByCause(flows);
  const shown = groups.slice(0, MAX_CAUSES);
  // A fix repairs the route. If a flow has a symptom, its route already works, so there is nothing to fix.
  const fixable = shown.filter(({ flow }) => !flow.symptom);
  // Request the fixes of all groups at once. Fixes that are computed separately could undo each other.
  let request = null;
  const fixes = () => request ??= fetchFixes(fixable).catch((error) => {
    request = null;
    throw error;
  });
  const heading = groups.length === 0
    ? flows.length === 0 ? "No flow passes the filter." : `No problems in ${countOf(countFlows(flows), "flow")}.`
    : `${groups.reduce((sum, group) => sum + group.count, 0)} of ${countOf(countFlows(flows), "flow")}, ${countOf(groups.length, "cause")}`;
  view.replaceChildren(
    html("p", { class: "empty" }, filter === "" ? "Enter a pod, a workload or a Service above to see only its flows." : `Filter: ${filter}`),
    html("p", { role: "status" }, html("strong", {}, heading)),
    ...shown.map((group) => showCause(group, onOpen, async () => (await fixes())[fixable.indexOf(group)])),
    groups.length > MAX_CAUSES ? html("p", { class: "empty" }, `${countOf(groups.length - MAX_CAUSES, "more cause")}. Use a filter to see them.`) : "",
    limitations.length > 0 ? html("div", { class: "empty" }, html("strong", {}, "This answer may be incomplete"), html("ul", {}, ...limitations.map((text) => html("li", {}, text)))) : "");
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
function showCause({ flow, to, count, first, last, pairs }, onOpen, findFix) {
  const { symptom, ...record } = fullRecord(flow);
  const { explanation, remedy } = symptom ?? record;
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
          fix.replaceChildren(...(report.commands.length ? showFix(report) : [html("p", { class: "quiet" }, why)]));
        },
        (error) => { if (fix.hasAttribute("data-open")) fix.replaceChildren(html("p", { class: "quiet" }, `no patch: ${error.message}`)); });
    },
  }, "Show a patch");
  return html("article", { class: "cause" },
    html("h2", {}, badge(flow.class), html("span", {}, flow.why)),
    html("div", { class: "quiet" }, `${countOf(count, "flow")} to ${to}, ${describeRange(first, last)} UTC`),
    html("ul", {}, ...mostFrequent(pairs).map(([pair, { count, flow }]) =>
      html("li", {}, html("span", {}, String(count)), html("button", { onclick: () => onOpen(flow) }, pair)))),
    pairs.size > MAX_PAIRS ? html("div", { class: "quiet small" }, `and ${pairs.size - MAX_PAIRS} more`) : null,
    html("p", {}, explanation),
    html("p", { class: "remedy" }, `To do: ${remedy}`),
    symptom ? null : button, fix);
}
