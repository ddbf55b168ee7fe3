// The view `why`: what went wrong with the flows that the filter accepts, grouped by cause as in `mesh-tracer why`.

import { badge, html } from "./classes.js";
import { showFix } from "./detail.js";
import { countFlows, countOf, fullRecord } from "./flows.js";
import { hasProblem, indexSuccesses, judgeState } from "./state.js";

/** The number of client-server pairs that are shown for each cause. */
const MAX_PAIRS = 5;
/** The number of causes that are shown. */
const MAX_CAUSES = 25;
const HEADINGS = ["#", "State", "Last (UTC)", "Count", "From", "To", "Reason (cause)"];

/** Two nodes' reports of one request are in the same period of this many milliseconds, or in adjacent periods. */
const PERIOD = 10000;
/** The failures that no daemon can see. */
const UNSEEN = "Not visible: answers inside the application's own TLS; gRPC statuses that HPACK compressed to an index.";

/** The key of the problem that the user chose in the table. It outlasts a redraw. */
let chosenKey = null;

/** Returns the times of the first and the last flow, with dates if they are on different days. */
function describeRange(first, last) {
  const start = first.slice(0, 10) === last.slice(0, 10) ? 11 : 0;
  const [from, to] = [first, last].map((time) => time.slice(start, 19).replace("T", " "));
  return from === to ? from : `${from} to ${to}`;
}

/** Returns a function that takes a flow, and returns the flow whose verdict applies to it. The client's node and the
    server's node may report the same failed requests. The function then returns the report with the reason. If both
    have the reason, it returns the server's report. */
function matchReports(allFlows) {
  const reports = new Map();
  const periodOf = (flow) => Math.floor(Date.parse(flow.time) / PERIOD);
  const verdictOf = (flow) => flow.symptom ? `${flow.symptom.code} ${flow.response}` : flow.reason;
  for (const flow of allFlows) {
    if (flow.match === null || !verdictOf(flow)) continue;
    const prefix = `${flow.reporter} ${verdictOf(flow)} ${periodOf(flow)}`;
    for (const server of flow.match.servers) {
      for (const client of [flow.match.client, "any"]) reports.set(`${prefix} ${server} ${client}`, flow);
    }
  }
  return (flow) => {
    const isSource = flow.reporter === "source";
    if (flow.match === null || (verdictOf(flow) && !isSource)) return flow;
    const { servers, client, candidates } = flow.match;
    const period = periodOf(flow);
    for (const verdict of verdictOf(flow) ? [verdictOf(flow)] : candidates) {
      const prefixes = [period, period + 1, period - 1].map((near) => `${isSource ? "destination" : "source"} ${verdict} ${near}`);
      const suffixes = servers.flatMap((server) => (client === null ? ["any"] : [client, null]).map((other) => `${server} ${other}`));
      for (const prefix of prefixes) {
        for (const suffix of suffixes) {
          const other = reports.get(`${prefix} ${suffix}`);
          if (other !== undefined && other.match.node !== flow.match.node) return other;
        }
      }
    }
    return flow;
  };
}

/** Returns groups `{ key, flow, to, state, count, hasRequests, responses, first, last, pairs, callers }`. The groups that
    still fail come first. Within a state, rejected flows come first, and then the largest group. */
function groupByCause(flows, allFlows, now) {
  const groups = new Map();
  const findVerdict = matchReports(allFlows);
  const failed = flows.filter(hasProblem);
  for (const flow of failed) {
    const verdict = findVerdict(flow);
    const key = `${verdict.class} ${verdict.why} ${verdict.destination}`;
    let group = groups.get(key);
    if (group === undefined) {
      group = { key, failed: [], callers: new Set(), flow: verdict, to: verdict.destination, sums: { source: 0, destination: 0, flows: 0 }, responses: new Set(), first: flow.time, last: flow.time, pairs: new Map() };
      groups.set(key, group);
    }
    group.sums[flow.match === null ? "flows" : flow.reporter === "source" ? "source" : "destination"] += flow.count;
    group.count = group.sums.flows + Math.max(group.sums.source, group.sums.destination);
    group.failed.push(flow);
    group.callers.add(flow.caller);
    group.hasRequests ||= flow.isFailure;
    if (verdict.response !== "") group.responses.add(verdict.response);
    if (verdict.time >= group.flow.time) group.flow = verdict;
    // `flows` is not always sorted by time: when a newer record updates a flow, the flow keeps its place in the array.
    if (flow.time < group.first) group.first = flow.time;
    if (flow.time > group.last) group.last = flow.time;
    const pair = group.pairs.get(flow.pair);
    if (pair === undefined) group.pairs.set(flow.pair, { count: flow.count, flow });
    else Object.assign(pair, { count: pair.count + flow.count, flow });
  }
  const successes = indexSuccesses(failed, allFlows);
  for (const group of groups.values()) group.state = judgeState(group.flow, group.failed, successes, now);
  const rank = (group) => group.flow.class === "rejected" ? 0 : 1;
  return [...groups.values()].sort((a, b) => a.state.rank - b.state.rank || rank(a) - rank(b) || b.count - a.count);
}

function describeTotals(groups, flows, allFlows, { limitations, hasLaterRequests }) {
  if (flows.length === 0) return "No flow passes the filter.";
  const total = countOf(countFlows(flows), "flow");
  if (groups.length === 0) {
    const seen = `${total} since ${allFlows[0].time.slice(0, 19).replace("T", " ")} UTC`;
    if (limitations.length > 0) return `No failures seen in ${seen}, but this answer may be incomplete.`;
    return hasLaterRequests ? `No problems in ${seen}.` : `None of ${seen} was rejected; later requests may have failed.`;
  }
  const sum = (ofRequests) => groups.reduce((count, group) => count + (group.hasRequests === ofRequests ? group.count : 0), 0);
  const failing = groups.filter((group) => group.state.name === "failing").length;
  const parts = [sum(true) > 0 && countOf(sum(true), "failed request"), sum(false) > 0 && `${sum(false)} of ${total}`, countOf(groups.length, "problem"), failing > 0 && `${failing} still failing`];
  return parts.filter(Boolean).join(", ");
}

/** Shows the problems of `flows` in `view`: a table, and the details of one of them. `allFlows` also has the flows that
    the filter hides, because they may explain the others. `coverage` has `limitations` (the reasons why flows may be
    missing), `now` (the end of the covered time) and `hasLaterRequests`. */
export function showWhy(view, flows, allFlows, filter, coverage, onOpen) {
  const groups = groupByCause(flows, allFlows, coverage.now);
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
    html("p", { role: "status" }, html("strong", {}, describeTotals(groups, flows, allFlows, coverage))),
    groups.length === 0 ? html("p", { class: "empty" }, UNSEEN) : html("table", { class: "problems" },
      html("thead", {}, html("tr", {}, ...HEADINGS.map((heading) => html("th", {}, heading)))), html("tbody", {}, ...rows)),
    groups.length > MAX_CAUSES ? html("p", { class: "empty" }, `${countOf(groups.length - MAX_CAUSES, "more problem")}. Use a filter to see them.`) : "",
    details,
    limitations.length > 0 ? html("div", { class: "empty" }, html("strong", {}, "This answer may be incomplete"), html("ul", {}, ...limitations.map((text) => html("li", {}, text)))) : "");
}

function formatTime(milliseconds) {
  return new Date(milliseconds).toISOString().slice(11, 19);
}

function showRow({ flow, state, last, count, callers, to }, number, onChoose) {
  const [caller] = [...callers].sort();
  const style = { failing: "rejected", ongoing: "undetermined" }[state.name] ?? "";
  const colon = to.lastIndexOf(":");
  // The button makes the row reachable by keyboard. Its click also reaches the row.
  return html("tr", { onclick: onChoose },
    html("td", { class: "whole" }, html("button", { "aria-label": `Show problem ${number}` }, String(number))),
    html("td", { class: `whole ${style}` }, state.name === "fixed" ? `fixed ${formatTime(state.worksSince)}` : state.name),
    html("td", { class: "whole" }, last.slice(11, 19)),
    html("td", { class: "whole" }, String(count)),
    html("td", {}, callers.size > 1 ? `${caller} and ${callers.size - 1} more` : caller),
    html("td", {}, to.slice(0, colon), html("span", { class: "whole" }, to.slice(colon))),
    html("td", {}, flow.class === "undetermined" ? `undetermined: ${flow.why}` : flow.why));
}

function describeState({ name, worksSince }) {
  if (name === "stopped?") return "No call has failed since, but none was seen to work. The client may have given up, or be waiting.";
  if (worksSince === null) return null;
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
function showCause({ flow, to, state, count, hasRequests, responses, first, last, pairs }, onOpen, findFix) {
  const { symptom, ...record } = fullRecord(flow);
  const { explanation, remedy } = flow.isFailure ? record : symptom ?? record;
  const got = responses.size > 0 ? ` (${[...responses].join(", ")})` : "";
  const [stateText, isFixed] = [describeState(state), state.name === "fixed"];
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
          const notes = (report.caveats ?? []).map((caveat) => html("p", { class: "quiet small" }, `Note: ${caveat}`));
          const advice = [report.explanation, report.remedy].filter(Boolean).map((text) => html("p", {}, text));
          fix.replaceChildren(...advice, ...notes, ...(parts.length > 0 ? parts : [html("p", { class: "quiet" }, why)]));
        },
        (error) => { if (fix.hasAttribute("data-open")) fix.replaceChildren(html("p", { class: "quiet" }, `no patch: ${error.message}`)); });
    },
  }, "Show a patch");
  return html("article", { class: "cause" },
    html("h2", {}, badge(flow.class), html("span", {}, flow.why)),
    html("div", { class: "quiet" }, `${countOf(count, hasRequests ? "request" : "flow")} to ${to}${got}, ${describeRange(first, last)} UTC`),
    html("ul", {}, ...mostFrequent(pairs).map(([pair, { count, flow }]) =>
      html("li", {}, html("span", {}, String(count)), html("button", { onclick: () => onOpen(flow) }, pair)))),
    pairs.size > MAX_PAIRS ? html("div", { class: "quiet small" }, `and ${pairs.size - MAX_PAIRS} more`) : null,
    html("p", {}, explanation),
    stateText === null ? null : html("p", {}, stateText),
    isFixed ? null : html("p", { class: "remedy" }, `To do: ${remedy}`),
    symptom || isFixed ? null : button, fix);
}
