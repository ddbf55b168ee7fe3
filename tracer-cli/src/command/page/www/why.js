// The view `why`: what went wrong with the flows that the filter accepts, grouped by cause as in `mesh-tracer why`.

import { badge, html } from "./classes.js";
import { showFix } from "./detail.js";
import { countFlows, countOf, fullRecord } from "./flows.js";

/** The number of client-server pairs that are shown for each cause. */
const MAX_PAIRS = 5;
/** The number of causes that are shown. */
const MAX_CAUSES = 25;

/** Two nodes' reports of one request are in the same period of this many milliseconds, or in adjacent periods. */
const PERIOD = 10000;
/** The failures that no daemon can see. */
const UNSEEN = "Not visible: answers inside the application's own TLS; gRPC statuses that HPACK compressed to an index.";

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

/** Returns groups `{ flow, to, count, hasRequests, responses, first, last, pairs }`. The groups of rejected flows come
    first, then all others. Within each of these two parts, the largest group comes first. */
function groupByCause(flows, allFlows) {
  const groups = new Map();
  const findVerdict = matchReports(allFlows);
  for (const flow of flows) {
    if (flow.class !== "rejected" && flow.class !== "undetermined" && !flow.symptom) continue;
    const verdict = findVerdict(flow);
    const key = `${verdict.class} ${verdict.why} ${verdict.destination}`;
    let group = groups.get(key);
    if (group === undefined) {
      group = { flow: verdict, to: verdict.destination, sums: { source: 0, destination: 0, flows: 0 }, responses: new Set(), first: flow.time, last: flow.time, pairs: new Map() };
      groups.set(key, group);
    }
    group.sums[flow.match === null ? "flows" : flow.reporter === "source" ? "source" : "destination"] += flow.count;
    group.count = group.sums.flows + Math.max(group.sums.source, group.sums.destination);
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
  const rank = (group) => group.flow.class === "rejected" ? 0 : 1;
  return [...groups.values()].sort((a, b) => rank(a) - rank(b) || b.count - a.count);
}

function describeTotals(groups, flows, allFlows) {
  if (flows.length === 0) return "No flow passes the filter.";
  const total = countOf(countFlows(flows), "flow");
  if (groups.length === 0) return `No problems in ${total} since ${allFlows[0].time.slice(0, 19).replace("T", " ")} UTC.`;
  const sum = (ofRequests) => groups.reduce((count, group) => count + (group.hasRequests === ofRequests ? group.count : 0), 0);
  const parts = [sum(true) > 0 && countOf(sum(true), "failed request"), sum(false) > 0 && `${sum(false)} of ${total}`, countOf(groups.length, "cause")];
  return parts.filter(Boolean).join(", ");
}

/** Shows the causes of `flows` in `view`. `allFlows` also has the flows that the filter hides, because they may explain
    the others. `limitations` are the reasons why flows may be missing. */
export function showWhy(view, flows, allFlows, filter, limitations, onOpen) {
  const groups = groupByCause(flows, allFlows);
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
  view.replaceChildren(
    html("p", { class: "empty" }, filter === "" ? "Enter a pod, a workload or a Service above to see only its flows." : `Filter: ${filter}`),
    html("p", { role: "status" }, html("strong", {}, describeTotals(groups, flows, allFlows))),
    groups.length === 0 ? html("p", { class: "empty" }, UNSEEN) : "",
    ...shown.map((group) => showCause(group, onOpen, async () => ownFix(group) ?? (await fixes())[fixable.indexOf(group)])),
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
function showCause({ flow, to, count, hasRequests, responses, first, last, pairs }, onOpen, findFix) {
  const { symptom, ...record } = fullRecord(flow);
  const { explanation, remedy } = flow.isFailure ? record : symptom ?? record;
  const got = responses.size > 0 ? ` (${[...responses].join(", ")})` : "";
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
    html("div", { class: "quiet" }, `${countOf(count, hasRequests ? "request" : "flow")} to ${to}${got}, ${describeRange(first, last)} UTC`),
    html("ul", {}, ...mostFrequent(pairs).map(([pair, { count, flow }]) =>
      html("li", {}, html("span", {}, String(count)), html("button", { onclick: () => onOpen(flow) }, pair)))),
    pairs.size > MAX_PAIRS ? html("div", { class: "quiet small" }, `and ${pairs.size - MAX_PAIRS} more`) : null,
    html("p", {}, explanation),
    html("p", { class: "remedy" }, `To do: ${remedy}`),
    symptom ? null : button, fix);
}
