// The impact of a change on the connections that were seen. The view works like `mesh-tracer impact`, with manifests
// that the user pastes or drops.

import { badge, html } from "./classes.js";
import { showFix } from "./detail.js";
import { countOf } from "./flows.js";
import { showGraph } from "./graph.js";

const EFFECTS = {
  breaks: "would be rejected", decrypts: "would lose mutual TLS", unknown: "cannot be predicted", mends: "would work again",
  encrypts: "would get mutual TLS", reroutes: "would take another route, or be rejected for another reason",
};
const MAX_GROUPS = 50;
/** The largest number of clients shown for a group of affected connections. The server sends up to 20 per group. */
const MAX_CALLERS = 5;

/** Fills `view` on the first call. Later calls change nothing, so that the last answer stays visible. When the user
    clicks on a namespace or an edge of the graph, calls `onFilter(text)` with a filter for the matching flows. */
export function showImpact(view, onFilter) {
  if (view.childElementCount > 0) return;
  const manifests = html("textarea", {
    "aria-label": "Manifests", rows: 12, spellcheck: "false",
    placeholder: "Paste manifests here, or drop files: what would break if you applied them?",
  });
  const namespace = html("input", { "aria-label": "Namespace of objects without one", value: "default", size: 14, spellcheck: "false" });
  const answer = html("div", { "aria-live": "polite" });
  const button = html("button", { type: "submit" }, "Evaluate");
  let evaluations = 0;
  const evaluate = async () => {
    const number = ++evaluations;
    button.disabled = true;
    answer.replaceChildren(html("p", { class: "quiet" }, "evaluating ..."));
    let content;
    try {
      content = showAnswer(await fetchImpact(manifests.value, namespace.value), onFilter);
    } catch (error) {
      content = [html("p", { class: "rejected" }, error.message)];
    }
    // If the user dropped files onto the view during the request, a newer evaluation has started. Discard this answer.
    if (number !== evaluations) return;
    answer.replaceChildren(...content);
    button.disabled = false;
  };
  const form = html("form", { class: "change", onsubmit: (event) => { event.preventDefault(); evaluate(); } },
    manifests, html("div", {}, button, html("label", { class: "quiet" }, "namespace ", namespace)));
  view.addEventListener("dragover", (event) => event.preventDefault());
  view.addEventListener("drop", async (event) => {
    if (event.dataTransfer.files.length === 0) return;
    event.preventDefault();
    manifests.value = (await Promise.all([...event.dataTransfer.files].map((file) => file.text()))).join("\n---\n");
    evaluate();
  });
  view.append(form, answer);
}

/** Returns an `ImpactAnswer` of `tracer-api`. */
async function fetchImpact(manifests, namespace) {
  const response = await fetch(`impact/${encodeURIComponent(namespace)}`, { method: "POST", body: manifests });
  const text = await response.text();
  if (response.ok) return JSON.parse(text);
  throw new Error(text.startsWith("{") ? JSON.parse(text).error : text);
}

function showAnswer({ summary, change, cut_off: cutOff, not_evaluated: notEvaluated, basis, namespaces, groups, fixes, unknown }, onFilter) {
  const graph = html("div", {});
  if (namespaces.length > 0) {
    showGraph(graph, namespaces.map(({ effect, from, to, class: name, flows }) =>
      ({ namespaces: [from, to], class: name, count: flows, effect })), onFilter);
  }
  const others = unknown.filter(({ says }) => !notEvaluated.includes(says));
  const period = basis.since ? `${countOf(basis.connections, "distinct connection")}, seen from ${minutes(basis.since)} to ${minutes(basis.until)} UTC by ${basis.nodes.join(", ")}` : "";
  return [
    html("p", { role: "status" }, html("strong", {}, summary)),
    html("p", { class: "quiet small" }, [...change.map(({ object, action }) => `${object} ${action}`), period].filter(Boolean).join("; ")),
    ...cutOff.map((text) => html("p", { class: "rejected" }, text)),
    ...notEvaluated.map((text) => html("p", {}, html("strong", {}, "Not evaluated: "), text)),
    graph,
    ...groups.slice(0, MAX_GROUPS).map(showGroup),
    groups.length > MAX_GROUPS ? html("p", { class: "empty" }, `${countOf(groups.length - MAX_GROUPS, "more group")}: mesh-tracer impact -o json has all groups.`) : "",
    ...(fixes ? showFixes(fixes) : []),
    others.length > 0 ? html("div", { class: "empty" }, html("strong", {}, "Not known"), html("ul", {}, ...others.map(({ says }) => html("li", {}, says)))) : "",
  ];
}

function showFixes(fixes) {
  if (fixes.before_change) return [html("h2", {}, `Run these commands before the change. Then ${describeRest(fixes)}`), ...showFix(fixes)];
  // The commands would break calls if they ran before the change.
  return [html("h2", {}, `Add this to the change's manifests. Then ${describeRest(fixes)}`), ...showFix({ ...fixes, commands: [] }), html("pre", { tabindex: "0" }, fixes.patch)];
}

/** Describes what a change still breaks if its fixes are applied too. */
function describeRest({ breaks, undecided }) {
  const parts = [breaks > 0 && `still breaks ${countOf(breaks, "connection")}`, undecided > 0 && `has an unknown effect on ${countOf(undecided, "connection")}`];
  return `the change ${parts.filter(Boolean).join(" and ") || "breaks no connection that was seen"}`;
}

function showGroup({ effect, before, after, to, callers, connections, why, explanation, remedy, diverted_to: divertedTo, open_connections: isOpen }) {
  const isWorse = effect === "breaks" || effect === "decrypts" || isOpen;
  const reason = ({ reason, cause }) => [reason ?? "", cause ? `(${cause})` : ""].join(" ");
  return html("article", { class: "cause" },
    html("h2", {}, badge(after.class), html("span", {}, divertedTo ? `${to} would be diverted to ${divertedTo}` : `${to} ${EFFECTS[effect]}`)),
    html("div", { class: "quiet" }, `${countOf(connections, "distinct connection")}: ${before.class} ${reason(before)} → ${after.class} ${reason(after)}`),
    html("ul", {}, ...callers.slice(0, MAX_CALLERS).map(({ from, flows, last }) =>
      html("li", {}, html("span", {}, String(flows)), `from ${from}, last ${minutes(last)} UTC`))),
    callers.length > MAX_CALLERS ? html("div", { class: "quiet small" }, `and at least ${countOf(callers.length - MAX_CALLERS, "other client")}`) : null,
    why ? html("p", {}, why) : null,
    isWorse ? html("p", {}, explanation) : null,
    isWorse ? html("p", { class: "remedy" }, remedy) : null);
}

function minutes(time) {
  return time.slice(0, 16).replace("T", " ");
}
