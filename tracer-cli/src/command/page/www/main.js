// The main script of the page. The fragment of the URL (after `#`) stores the user's selection: the view, the filter
// and the open flow. All views except `impact` show the flows that the filter accepts.

import { CLASSES, html, mark } from "./classes.js";
import { showDetail } from "./detail.js";
import { compileFilter, toggleTerm, withTrafficTerms } from "./filter.js";
import { FlowStore, countFlows, countRequests, fullRecord } from "./flows.js";
import { showGraph } from "./graph.js";
import { showImpact } from "./impact.js";
import { FlowList } from "./list.js";
import { showWhy } from "./why.js";

/** Creating an `Intl.NumberFormat` is slow, so the page reuses one. */
const { format: formatNumber } = new Intl.NumberFormat("en");
const VIEWS = ["flows", "why", "graph", "impact"];
/** Milliseconds between two redraws of the views `why` and `graph`, which are redrawn as a whole. */
const REDRAW_INTERVAL = 1000;
/** Milliseconds between two requests for the status of the daemons. */
const STATUS_INTERVAL = 15000;

const $ = (id) => document.getElementById(id);
const store = new FlowStore();
const list = new FlowList($("list"), $("rows"), (flow) => openFlow(flow));
/** The selection of the user: the view, the text of the filter, and the key of the open flow. */
const selection = { view: "flows", q: "", flow: "" };
let accepts = compileFilter("");
/** The flows that the filter accepts. */
let acceptedFlows = [];
/** The status of each daemon. */
let statuses = [];
let redrawTimer = null;

function readAddress() {
  const params = new URLSearchParams(location.hash.slice(1));
  selection.view = VIEWS.includes(params.get("view")) ? params.get("view") : "flows";
  selection.q = params.get("q") ?? "";
  selection.flow = params.get("flow") ?? "";
}

function writeAddress() {
  const params = new URLSearchParams();
  for (const [key, value] of Object.entries(selection)) if (value !== "" && !(key === "view" && value === "flows")) params.set(key, value);
  history.replaceState(null, "", `#${params}`);
}

function changeSelection(change) {
  const isSameFilter = (change.q ?? selection.q) === selection.q;
  const isSameView = isSameFilter && (change.view ?? selection.view) === selection.view;
  Object.assign(selection, change);
  writeAddress();
  showSelection(isSameFilter, isSameView);
}

/** Updates the whole page. */
function showSelection(isSameFilter, isSameView) {
  if ($("query").value !== selection.q) $("query").value = selection.q;
  for (const view of VIEWS) {
    $(`tab-${view}`).setAttribute("aria-selected", view === selection.view);
    $(`view-${view}`).hidden = view !== selection.view;
  }
  if (!isSameFilter) {
    accepts = compileFilter(selection.q);
    acceptedFlows = store.flows.filter(accepts);
  }
  list.show(acceptedFlows);
  showOpenFlow();
  showCounts();
  if (!isSameView) drawView();
}

/** Shows the details of the open flow. If the URL names a flow that has not arrived yet, the panel stays hidden until
    that flow arrives. */
function showOpenFlow() {
  const flow = selection.flow === "" ? null : store.byKey.get(selection.flow) ?? null;
  if (flow === null) {
    $("detail").hidden = true;
    if (selection.flow === "") return;
  } else if ($("detail").hidden || $("detail").flow !== flow || $("detail").date !== flow.time) {
    Object.assign($("detail"), { flow, date: flow.time });
    showDetail($("detail"), { ...fullRecord(flow), ...flow }, () => changeSelection({ flow: "" }));
  }
  if (flow !== null && list.selected !== flow) list.select(flow);
}

function openFlow(flow) {
  changeSelection({ flow: flow.key });
}

function drawView() {
  if (selection.view === "why") showWhy($("view-why"), acceptedFlows, store.flows, selection.q, { limitations: findLimitations(), now: findNow(), hasLaterRequests: hasLaterRequests() }, openFlow);
  if (selection.view === "graph") showGraph($("view-graph"), acceptedFlows, (filter) => changeSelection({ view: "flows", q: withTrafficTerms(filter, selection.q) }));
  if (selection.view === "impact") showImpact($("view-impact"), (filter) => changeSelection({ view: "flows", q: `${filter} traffic:all` }));
}

/** Returns the end of the time that the flows cover, in milliseconds. The clock of the browser may differ from that of
    the nodes, and says nothing about a recording. */
function findNow() {
  const times = store.isConnected ? statuses.filter((status) => status.time).map((status) => Date.parse(status.time)) : [];
  return store.flows.reduce((now, flow) => Math.max(now, flow.at), Math.max(0, ...times));
}

/** Returns whether the daemons are known to watch more than the first request of a connection. */
function hasLaterRequests() {
  const daemons = statuses.filter((status) => status.hooks);
  const readsAnswers = ({ hooks }) => !hooks.some((hook) => hook.disabled && hook.name.startsWith("cgroup_skb/"));
  return daemons.length > 0 ? daemons.every((status) => status.failures_since && readsAnswers(status)) : store.flows.some((flow) => flow.match !== null);
}

store.addListener((added, hasOtherChanges) => {
  const accepted = added.filter(accepts);
  if (hasOtherChanges) acceptedFlows = store.flows.filter(accepts);
  else acceptedFlows.push(...accepted);
  list.show(acceptedFlows, accepted.length);
  if (selection.flow !== "") showOpenFlow();
  redrawTimer ??= setTimeout(() => {
    redrawTimer = null;
    showCounts();
    redrawView();
  }, selection.view === "flows" ? 200 : REDRAW_INTERVAL);
});

/** Draws the view again, unless the browser tab is hidden or the user is reading a cause in the view `why`. */
function redrawView() {
  const view = $("view-why");
  const isBeingRead = !view.hidden && view.querySelector("[data-open], :focus-visible") !== null;
  if (document.visibilityState === "visible" && !isBeingRead) drawView();
}

document.addEventListener("visibilitychange", redrawView);

function showCounts() {
  const accepted = countFlows(acceptedFlows);
  const hidden = countFlows(store.flows) - accepted;
  const requests = countRequests(acceptedFlows);
  const failed = requests > 0 ? `; ${formatNumber(requests)} failed ${requests === 1 ? "request" : "requests"}` : "";
  $("count").textContent = `${formatNumber(accepted)} flows${hidden > 0 ? `, ${formatNumber(hidden)} hidden by the filter` : ""}${failed}`;
  const limitations = findLimitations();
  $("state").textContent = store.isConnected && limitations.length === 0 ? describeConnection() : limitations[0] ?? store.state;
  $("state").title = limitations.join("\n");
  $("state").classList.toggle("trouble", limitations.length > 0);
  const countByClass = {};
  for (const flow of acceptedFlows) if (!flow.isFailure) countByClass[flow.class] = (countByClass[flow.class] ?? 0) + flow.count;
  // Without this, the button would show 0 while requests are rejected.
  countByClass.rejected = (countByClass.rejected ?? 0) + countRequests(acceptedFlows.filter((flow) => flow.class === "rejected"));
  for (const button of $("classes").children) {
    button.querySelector("b").textContent = formatNumber(countByClass[button.name] ?? 0);
    button.setAttribute("aria-pressed", selection.q.split(/\s+/).includes(`class:${button.name}`));
  }
}

/** Returns `live` and the names of the daemons' nodes. Returns `connected` if there is no daemon status, for example
    because the flows come from a journal or a tape. */
function describeConnection() {
  return statuses.length === 0 ? "connected" : ["live", ...statuses.map((status) => status.node)].join(", ");
}

/** Returns the reasons why flows may be missing. */
function findLimitations() {
  const messages = [];
  if (!store.isConnected || store.refusal) messages.push(store.state);
  const lost = store.countLost();
  if (lost.records > 0) messages.push(`${lost.records} records were lost`);
  if (lost.events > 0) messages.push(`${lost.events} kernel events were lost; some flows may be missing or undetermined`);
  if (store.skippedLines > 0) messages.push(`${store.skippedLines} lines are unreadable`);
  for (const status of statuses) {
    const prefix = statuses.length > 1 && status.node ? `node ${status.node}: ` : "";
    messages.push(...describeProblems(status).map((text) => prefix + text));
  }
  return messages;
}

/** Returns the problems of one daemon. */
function describeProblems(status) {
  if (status.error) return [status.error];
  const messages = [];
  if (!status.ready) messages.push(`the daemon is not ready yet, waiting for ${status.waiting_for.join(", ")}`);
  for (const hook of status.hooks) if (!hook.attached && !hook.disabled) messages.push(`hook ${hook.name} is off: ${hook.off_because ?? "unknown reason"}`);
  for (const facts of status.facts) {
    if (facts.why) messages.push(`${facts.kind}: ${facts.state ?? "failing"}: ${facts.why}`);
    else if (!facts.synced) messages.push(`${facts.kind}: initial sync not complete`);
  }
  return messages;
}

async function pollStatus() {
  try {
    const response = await fetch("status");
    const lines = (await response.text()).split("\n");
    statuses = lines.filter((line) => line !== "").map((line) => JSON.parse(line));
  } catch {
    statuses = [];
  }
  showCounts();
  // A problem also stops if no flow arrives.
  if (selection.view === "why") redrawView();
  setTimeout(pollStatus, STATUS_INTERVAL);
}

/** Selects another row of the list. `rows` is the distance: 1 is one row down, and -1 is one row up. */
function moveSelection(rows) {
  const flow = list.neighbour(rows);
  if (flow === null) return;
  list.select(flow);
  if (!$("detail").hidden) openFlow(flow);
}

const KEYS = {
  "/": () => { $("query").focus(); $("query").select(); },
  "?": () => $("help").showModal(),
  "j": () => moveSelection(1), "ArrowDown": () => moveSelection(1),
  "k": () => moveSelection(-1), "ArrowUp": () => moveSelection(-1),
  "Enter": () => { if (list.selected !== null) openFlow(list.selected); },
  "1": () => changeSelection({ view: "flows" }), "2": () => changeSelection({ view: "why" }), "3": () => changeSelection({ view: "graph" }),
  "4": () => changeSelection({ view: "impact" }),
};

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || $("help").open || event.target.closest(".change")) return;
  const isInFilter = event.target === $("query");
  if (event.key === "Escape") {
    if (isInFilter) $("list").focus();
    else if (!$("detail").hidden) changeSelection({ flow: "" });
    else if (selection.q !== "") changeSelection({ q: "" });
    event.preventDefault();
  } else if (isInFilter) {
    if (event.key === "Enter") $("list").focus();
  } else if (event.key in KEYS && !(event.key === "Enter" && event.target.closest("button, a"))) {
    KEYS[event.key]();
    event.preventDefault();
  }
});

for (const name of Object.keys(CLASSES)) {
  $("classes").append(html("button", { name, title: CLASSES[name].description, "aria-pressed": "false", onclick: () => changeSelection({ q: toggleTerm(selection.q, `class:${name}`) }) },
    mark(name), name, html("b", {}, "0")));
}
for (const view of VIEWS) $(`tab-${view}`).addEventListener("click", () => changeSelection({ view }));
let inputTimer = null;
$("query").addEventListener("input", () => {
  clearTimeout(inputTimer);
  inputTimer = setTimeout(() => changeSelection({ q: $("query").value }), 80);
});
$("show-help").addEventListener("click", () => $("help").showModal());
window.addEventListener("hashchange", () => { readAddress(); showSelection(false); });

readAddress();
showSelection(false);
$("list").focus();
store.follow();
pollStatus();
