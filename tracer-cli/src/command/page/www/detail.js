// The panel with the details of one flow: its path through the proxies, its verdict, its remedy and its evidence.

import { badge, html, svg } from "./classes.js";
import { countOf } from "./flows.js";

/** Shows a flow in `panel`. The flow's record lacks the simulation's steps and the patch, so this function fetches
    them from the daemon and shows them when they arrive. */
export function showDetail(panel, flow, onClose) {
  const explanation = html("div", { "aria-live": "polite" }, html("p", { class: "quiet small" }, "loading the steps from the daemon ..."));
  panel.replaceChildren(
    html("button", { class: "close", "aria-label": "Close", onclick: onClose }, "✕"),
    html("h2", {}, badge(flow.class), html("span", {}, flow.why)),
    html("div", {}, `${flow.source} → ${flow.target}`),
    html("div", { class: "quiet small" }, `${flow.time.replace("T", " ").slice(0, 23)} UTC on ${flow.node}, ${flow.basis}, security ${flow.security}, ${flow.outcome}`),
    ...(flow.lookup ? [] : [drawPath(flow)]),
    ...showSymptom(flow),
    ...(flow.failure ? [html("p", { class: "failure" }, describeFailure(flow))] : []),
    ...(flow.repeated ? [html("p", {}, describeRepeated(flow.repeated, flow.isFailure ? "requests" : "flows"))] : []),
    html("p", {}, flow.explanation),
    html("p", { class: "remedy" }, `To do: ${flow.remedy}`),
    ...showFix(flow.failure?.fix ?? {}),
    explanation,
    showEvidence(flow));
  panel.hidden = false;
  panel.scrollTop = 0;
  fetchExplanation(flow.id).then(
    (answer) => explanation.replaceChildren(...showExplanation(answer, flow)),
    (error) => explanation.replaceChildren(html("p", { class: "quiet small" }, `cannot load the steps and the patch: ${error.message}`)));
}

function describeFailure({ count, response, failure: { written_by: writer, server } }) {
  const parts = [`${countOf(count, "request")} failed`, response, writer && `written by the ${writer}`, server && `at ${server.namespace}/${server.pod}`];
  return `${parts.filter(Boolean).join(", ")}.`;
}

/** Describes how many flows or requests a record stands for, and how they differ. */
function describeRepeated({ count, since, various }, noun) {
  const differences = various.length > 0 ? `, with different ${various.join("s, ")}s` : "";
  return `The last of ${count} similar ${noun} since ${since.slice(11, 19)} UTC${differences}.`;
}

/** Shows the symptom: a problem of a call whose route worked. The texts of a failure are already those of its symptom. */
function showSymptom({ symptom, isFailure }) {
  return symptom && !isFailure ? [html("p", { class: "symptom" }, html("strong", {}, symptom.explanation), ` ${symptom.remedy}`)] : [];
}

async function fetchExplanation(id) {
  const response = await fetch(`explain/${encodeURIComponent(id)}`);
  const answer = await response.json();
  if (answer.error) throw new Error(answer.error);
  return answer;
}

/** Shows the shell commands that repair a flow, and a button that copies them. */
export function showFix({ patched, commands, lowers_protection: weakenings = [], warnings = [] }) {
  const label = (name) => (sentence) => html("p", {}, html("strong", {}, `${name}: `), sentence);
  const paragraphs = [...weakenings.map(label("Lowers protection")), ...warnings.map(label("Warning"))];
  if (!commands?.length) return paragraphs;
  const script = `${commands.join("\n")}\n`;
  const button = html("button", {
    onclick: async () => {
      button.textContent = await copy(script) ? "copied" : "copy failed";
      setTimeout(() => { button.textContent = "copy"; }, 2000);
    },
  }, "copy");
  const verdict = patched ? `After this patch: ${[patched.class, patched.reason].filter(Boolean).join(" ")}, security ${patched.security}` : "";
  return [...paragraphs, html("p", { class: "small" }, verdict), html("div", { class: "patch" }, html("pre", { tabindex: "0" }, script), button)];
}

/** Copies a text to the clipboard. Returns whether the browser allowed the copy. */
async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    return false;
  }
}

/** Returns the line of a gap, as the commands print it. */
export function describeGap({ code, says, remedy }) {
  return `gap (${code}): ${says}; ${remedy}`;
}

/** Returns a caveat as a gap if it is one of `gaps`, and otherwise as a note. */
export function describeCaveat(caveat, gaps = []) {
  const gap = gaps.find(({ says }) => says === caveat);
  return gap === undefined ? `Note: ${caveat}` : describeGap(gap);
}

function showExplanation(answer, flow) {
  // A flow and its failures have the same id, so the daemon may have explained another of their records.
  const isOtherRecord = (flow.isFailure || answer.failure) && answer.reason !== flow.reason;
  const showStep = ({ at, says, because }) =>
    html("li", {}, html("span", { class: "at" }, `${at} `), says, html("span", { class: "quiet small" }, ` [${because}]`));
  const showCandidate = ({ class: name, reason, cause, when, steps }) => html("div", {},
    html("p", {}, badge(name), ` ${reason}${cause ? ` (${cause})` : ""}`, html("span", { class: "quiet" }, when.length ? ` if ${when.join(" or ")}` : "")),
    html("ol", { class: "steps", start: answer.steps.length + 1 }, ...steps.map(showStep)));
  return [
    ...(isOtherRecord || flow.failure?.fix ? [] : showFix(answer)),
    ...answer.caveats.map((caveat) => html("p", { class: "quiet small" }, describeCaveat(caveat, answer.gaps))),
    html("h3", {}, "Steps"),
    html("ol", { class: "steps" }, ...answer.steps.map(showStep)),
    ...(isOtherRecord ? [] : answer.candidates.map(showCandidate)),
  ];
}

/** Shows the legs of a flow, and the evidence from the kernel. */
function showEvidence(flow) {
  const row = (...cells) => html("tr", {}, ...cells.map((cell) => html("td", {}, cell)));
  const table = (names, rows) => html("table", {},
    html("thead", {}, html("tr", {}, ...names.map((name) => html("th", { scope: "col" }, name)))), html("tbody", {}, ...rows));
  return html("div", {},
    html("h3", {}, "Legs"),
    table(["leg", "from", "to", "outcome"], flow.legs.map((leg) =>
      row(leg.kind, leg.client, leg.server, leg.outcome + (leg.reset_by ? ` by the ${leg.reset_by}` : "")))),
    html("h3", {}, "Evidence"),
    table(["leg", "kind", "evidence"], flow.evidence.map(({ leg, kind, says }) => row(leg, kind, says))),
    flow.events_lost > 0 ? html("p", { class: "rejected" }, `${flow.events_lost} kernel events were lost during this flow, so the verdict may be uncertain.`) : null,
    html("p", { class: "quiet small" }, `${flow.bytes_sent} bytes sent, ${flow.bytes_received} received. mesh-tracer explain ${flow.id}`));
}

// The drawing of a flow's path. The boxes are applications and proxies, and the lines between them are the legs.

const WIDTH = 600;
const BOX = { width: 118, height: 46 };
const TOP = 14;
const FAILED_OUTCOMES = new Set(["refused", "reset", "timed-out", "unreachable", "abandoned", "dropped"]);

function drawPath(flow) {
  const endedAt = flow.class === "rejected" || flow.class === "undetermined" ? flow.ended_at : null;
  const [app, capture, upstream, inbound, local] =
    ["app", "capture", "upstream", "inbound", "local"].map((kind) => flow.legs.filter((leg) => leg.kind === kind).at(-1));
  const hasProxy = (endpoint) => endpoint.mesh === "sidecar" || endpoint.mesh === "ambient";
  const proxyName = (endpoint) => endpoint.mesh === "ambient" ? "its ztunnel" : "its proxy";
  const boxes = [{ at: "source", name: flow.source, sub: "application", isSeen: true }];
  if (capture || upstream || endedAt === "source-proxy") boxes.push({ at: "source-proxy", name: proxyName(flow.client), sub: "source", isSeen: true });
  // The network has no box. To give it a position anyway, use a fractional index into `boxes`: halfway between the
  // source's last box and the destination's first box.
  const networkIndex = boxes.length - 0.5;
  if (endedAt === "waypoint") {
    boxes.push({ at: "waypoint", name: "waypoint", sub: "destination", isSeen: true });
  } else if (inbound || local || endedAt === "destination-proxy" || (hasProxy(flow.server) && flow.class !== "unmeshed")) {
    boxes.push({ at: "destination-proxy", name: proxyName(flow.server), sub: "destination", isSeen: Boolean(inbound || local) || endedAt === "destination-proxy" });
  }
  boxes.push({ at: "application", name: flow.target, sub: "application", isSeen: flow.ended_at === "application" || flow.class !== "rejected" });

  // `legsBetween` returns the entries of `flow.legs` for the line between two boxes. A line stands for one TCP
  // connection, but the two sockets of a connection can have separate entries: for example, `app` for the client's
  // socket and `capture` for the socket that the proxy accepted. The entry for the accepted socket comes first.
  const legsBetween = (from, to) => {
    if (to.at === "source-proxy") return [capture, app];
    if (to.at === "destination-proxy") return from.at === "source-proxy" ? [inbound, upstream] : [inbound, app];
    if (from.at === "destination-proxy" || from.at === "waypoint") return [local];
    return from.at === "source-proxy" ? [upstream] : [app];
  };
  // `endIndex` is the index of the box where the flow ended. If the flow ended in the network, the index lies between
  // two boxes: for example, 1.5 is between the boxes 1 and 2. If the flow was delivered or its end is unknown, the
  // index is Infinity.
  const boxIndex = boxes.findIndex((box) => box.at === endedAt);
  const endIndex = endedAt === "network" ? networkIndex : boxIndex < 0 ? Infinity : boxIndex;

  const gap = (WIDTH - BOX.width * boxes.length) / Math.max(boxes.length - 1, 1);
  const x = (index) => index * (BOX.width + gap);
  const drawing = svg("svg", { class: "legs", viewBox: `-2 0 ${WIDTH + 4} 96`, role: "img" },
    svg("title", {}, `${flow.source} to ${flow.target}: ${flow.class}, ${flow.why}`));
  for (const [index, box] of boxes.entries()) {
    const isEnd = index === endIndex;
    const group = svg("g", { class: `box${box.isSeen ? "" : " ghost"}${isEnd ? " refusing" : ""}`, "data-at": box.at },
      svg("rect", { x: x(index), y: TOP, width: BOX.width, height: BOX.height, rx: 7 }),
      svg("text", { x: x(index) + BOX.width / 2, y: TOP + 20, "text-anchor": "middle" }, clipName(box.name), svg("title", {}, box.name)),
      svg("text", { x: x(index) + BOX.width / 2, y: TOP + 36, "text-anchor": "middle", class: "sub" }, box.sub));
    if (isEnd) {
      group.append(svg("text", { x: x(index) + BOX.width / 2, y: TOP + BOX.height + 16, "text-anchor": "middle", class: "broken-text" }, "ends here"));
    }
    drawing.append(group);
    if (index + 1 === boxes.length) continue;
    const [left, right, middle, y] = [x(index) + BOX.width, x(index + 1), x(index) + BOX.width + gap / 2, TOP + BOX.height / 2];
    const legs = legsBetween(box, boxes[index + 1]).filter(Boolean);
    const leg = legs.find((leg) => FAILED_OUTCOMES.has(leg.outcome)) ?? legs[0];
    const isAfterEnd = index + 0.5 > endIndex;
    const endsInNetwork = index + 0.5 === endIndex;
    const isBroken = endsInNetwork || index + 1 === endIndex;
    drawing.append(svg("line", { class: `wire${isAfterEnd || isBroken || !leg ? " broken" : ""}`, x1: left, x2: right - 7, y1: y, y2: y }));
    if (!isAfterEnd) drawing.append(svg("path", { d: `M${right - 8},${y - 4} L${right - 1},${y} L${right - 8},${y + 4}`, class: "wire" }));
    if (isBroken) {
      drawing.append(svg("path", { class: "cross", d: `M${middle - 6},${y - 6} l12,12 m0,-12 l-12,12` }));
    }
    if (leg || endsInNetwork) {
      const resetBy = leg?.reset_by ? ` by the ${leg.reset_by}` : "";
      const title = leg ? `${leg.kind}: ${leg.client} to ${leg.server}, ${leg.outcome}${resetBy}` : "the network";
      drawing.append(svg("text", { x: middle, y: TOP + BOX.height + 16 + (gap < 60 ? 14 : 0), "text-anchor": "middle", class: endsInNetwork ? "broken-text" : "sub" },
        endsInNetwork ? "ends here" : leg.outcome, svg("title", {}, title)));
    }
  }
  return drawing;
}

/** Shortens a name by cutting out its middle. Both ends matter: the beginning has the namespace, and the end
    distinguishes the pods of a workload. */
function clipName(name, maxLength = 18) {
  return name.length <= maxLength ? name : `${name.slice(0, maxLength / 2 - 1)}…${name.slice(-maxLength / 2)}`;
}
