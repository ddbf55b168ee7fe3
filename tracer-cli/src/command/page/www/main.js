// The main script of the page. The fragment of the URL (after `#`) stores the user's selection: the view, the filter
// and the open flow. All views except `impact` show the flows that the filter accepts.

import { CLASSES, html, mark } from "./classes.js";
import { describeGap, showDetail } from "./detail.js";
import { compileClientTest, compileFilter, isAboutPods, toggleTerm, withTrafficTerms } from "./filter.js";
import { FlowStore, countFlows, countOf, formatNumber, fullRecord } from "./flows.js";
import { showGraph } from "./graph.js";
import { showImpact } from "./impact.js";
import { FlowList } from "./list.js";
import { countAll, describeProblems } from "./problems.js";
import { hasProblem } from "./state.js";
import { showWhy } from "./why.js";

const VIEWS = ["flows", "why", "graph", "impact"];
/** Milliseconds between two redraws of the views `why` and `graph`, which are redrawn as a whole. */
const REDRAW_INTERVAL = 1000;

const $ = (id) => document.getElementById(id);
const store = new FlowStore();
const list = new FlowList($("list"), $("rows"), (flow) => openFlow(flow));
/** The selection of the user: the view, the text of the filter, and the key of the open flow. */
const selection = { view: "flows", q: "", flow: "" };
let accepts = compileFilter("");
/** The flows that the filter accepts. */
let acceptedFlows = [];
/** The problems and the counts of `acceptedFlows`. Null if they have changed since. */
let tally = null;
/** Whether the page may still choose its view. It does so while it reads the backlog, unless the user has chosen. */
let isViewOpen = true;
let redrawTimer = null;

function readAddress() {
  const params = new URLSearchParams(location.hash.slice(1));
  selection.view = VIEWS.includes(params.get("view")) ? params.get("view") : "flows";
  selection.q = params.get("q") ?? "";
  selection.flow = params.get("flow") ?? "";
  isViewOpen &&= !params.has("view") && selection.flow === "";
}

function writeAddress() {
  const params = new URLSearchParams();
  for (const [key, value] of Object.entries(selection)) if (value !== "") params.set(key, value);
  history.replaceState(null, "", `#${params}`);
}

function changeSelection(change) {
  const isSameFilter = (change.q ?? selection.q) === selection.q;
  const isSameView = isSameFilter && (change.view ?? selection.view) === selection.view;
  isViewOpen = false;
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
    tally = null;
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
  if (selection.view === "why") showWhy($("view-why"), acceptedFlows, store.flows, findTally(), selection.q, findCoverage(), openFlow);
  if (selection.view === "graph") showGraph($("view-graph"), findTally().counted, (filter) => changeSelection({ view: "flows", q: withTrafficTerms(filter, selection.q) }));
  if (selection.view === "impact") showImpact($("view-impact"), (filter) => changeSelection({ view: "flows", q: `${filter} traffic:all` }));
}

function findTally() {
  return tally ??= omitDeleted(countAll(acceptedFlows, store.flows));
}

/** Leaves out the problems whose clients are all in the server's `deleted_namespaces`, unless the filter asks for them. */
function omitDeleted(all) {
  const isAsked = compileClientTest(selection.q);
  const findDeleted = (flow) => store.concluded?.deleted_namespaces?.find((name) => flow.source.startsWith(`${name}/`));
  const omitted = new Set(all.problems.filter(({ failed }) => failed.every((flow) => findDeleted(flow) && !isAsked(flow))));
  const deleted = new Set([...omitted].flatMap(({ failed }) => failed.map(findDeleted)));
  return { ...all, problems: all.problems.filter((problem) => !omitted.has(problem)), deleted: [...deleted].sort(), concluded: store.concluded };
}

/** Returns what the flows cover. `now` is in milliseconds. The clock of the browser may differ from that of the nodes,
    and says nothing about a recording. */
function findCoverage() {
  const limitations = findLimitations();
  const now = store.flows.reduce((time, flow) => Math.max(time, flow.at), Date.parse(store.concluded?.until) || 0);
  const first = store.flows.reduce((time, flow) => time === "" || flow.time < time ? flow.time : time, "");
  return { limitations, now, since: store.removedUntil || first, allClear: limitations.length === 0 ? chooseConclusion().all_clear : null, sampled: store.concluded?.shed?.failing ?? [] };
}

store.addListener((added, hasOtherChanges) => {
  const accepted = added.filter(accepts);
  if (hasOtherChanges) acceptedFlows = store.flows.filter(accepts);
  else acceptedFlows.push(...accepted);
  if (hasOtherChanges || added.length > 0 || tally?.concluded !== store.concluded) tally = null;
  list.show(acceptedFlows, accepted.length);
  // One report of a connection can be undetermined while the other one has a verdict, so only the tally decides on those.
  const mayOpen = isViewOpen && (store.concluded !== null || accepted.some((flow) => hasProblem(flow) && flow.class !== "undetermined"));
  if (mayOpen && findTally().problems.length > 0) changeSelection({ view: "why" });
  isViewOpen &&= store.concluded === null;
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
  const { flows, counted } = findTally();
  const hidden = countFlows(store.flows) - countFlows(acceptedFlows);
  const total = `${countOf(flows, "flow")}${hidden > 0 ? `, ${formatNumber(hidden)} hidden by the filter` : ""}`;
  $("count").textContent = [total, describeProblems(findTally())].filter(Boolean).join("; ");
  const limitations = findLimitations();
  $("state").textContent = limitations[0] ?? describeConnection();
  $("state").title = limitations.join("\n");
  $("state").classList.toggle("trouble", limitations.length > 0);
  const countByClass = {};
  for (const flow of counted) countByClass[flow.class] = (countByClass[flow.class] ?? 0) + flow.count;
  for (const button of $("classes").children) {
    button.querySelector("b").textContent = formatNumber(countByClass[button.name] ?? 0);
    button.setAttribute("aria-pressed", selection.q.split(/\s+/).includes(`class:${button.name}`));
  }
}

/** Returns `live` and the names of the daemons' nodes. Returns `connected` if there is no daemon status, for example
    because the flows come from a journal or a tape. */
function describeConnection() {
  const { nodes } = store.concluded;
  return nodes.length === 0 ? "connected" : ["live", ...nodes].join(", ");
}

/** Returns the server's conclusion for the filter. A pod that was past its budget is no gap in a view of other pods. */
function chooseConclusion() {
  const shed = store.concluded?.shed;
  return shed && !isAboutPods(selection.q, shed.pods, acceptedFlows[0]) ? shed : store.concluded;
}

/** Returns the reasons why flows may be missing: the state of the connection, and the gaps that the server has found. */
function findLimitations() {
  const connection = !store.isConnected || store.refusal ? [store.state] : store.concluded === null ? ["reading the records"] : [];
  return [...connection, ...chooseConclusion()?.gaps.map(describeGap) ?? [], ...store.omissions];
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
