// Groups flows into problems, and counts them. Every view takes its numbers from here. As in `mesh-tracer why`, a problem
// counts requests if a request failed after the start of its flow, and otherwise flows.

import { countFlows, countOf } from "./flows.js";
import { MAX_DISTANCE, hasProblem } from "./state.js";

/**
 * @typedef {object} ReportFields The further fields of `summarize` in `flows.js` that this file reads.
 * @property {string} time
 * @property {string} why
 * @property {string} response
 * @property {string} destination
 * @property {string} pair
 * @property {string} traffic
 * @property {?string} visit
 * @property {?string} host
 * @property {?string} handshake
 * @property {?string[]} folded
 * @property {boolean} isHttp
 * @property {boolean} isFromSidecar
 * @property {boolean} canBeRetried
 * @property {?{ code: string }} symptom
 * @property {?{ node: string, client: ?string, servers: string[], candidates: string[] }} match
 */
/** @typedef {import("./state.js").Flow & ReportFields} Flow */
/**
 * @typedef {object} Problem
 * @property {string} key
 * @property {Flow} flow The newest flow that has the verdict.
 * @property {string} to
 * @property {number} count
 * @property {Flow[]} failed
 * @property {Flow[]} counted Those of `failed` whose counts add up to `count`.
 * @property {boolean} hasRequests
 * @property {boolean} isHidden Whether retries have hidden all of `failed` from the client.
 * @property {Set<string>} responses
 * @property {Set<string>} callers
 * @property {string} first
 * @property {string} last
 * @property {Map<string, { count: number, flow: Flow }>} pairs
 */

/** Two nodes' reports of one request are in the same period of this many milliseconds, or in adjacent periods. */
const PERIOD = 10000;
/** The milliseconds before a recognized outage in which equal failures belong to it. */
const ONSET = 300000;

/** Returns `{ problems, counted, flows, strays }` for `flows`. `counted` has the items whose counts add up: of two nodes' reports
    of the same calls, it has one. `allFlows` also has the flows that the filter hides, which may explain the others.
    @param {Flow[]} flows @param {Flow[]} allFlows */
export function countAll(flows, allFlows) {
  const distinct = judgeStrays(removeSecondReports(removeFoldedCopies(removeStrayCopies(flows))), allFlows);
  const { failed, hidden } = judgeTries(distinct.filter(hasProblem), allFlows);
  const problems = [...groupByCause(failed, allFlows, false), ...groupByCause(hidden, allFlows, true)];
  const counted = distinct.filter((flow) => !flow.isFailure && flow.class !== "rejected");
  // A request whose route worked has the class of its flow, which is counted already.
  for (const problem of problems) for (const flow of problem.counted) if (flow.class === "rejected") counted.push(flow);
  return { problems, counted, flows: countFlows(distinct), strays: sumCounts(distinct.filter((flow) => flow.isStray)) };
}

/** Takes the mark of a stray client from the first failures of an outage, as `why/strays.rs` does.
    @param {Flow[]} flows @param {Flow[]} allFlows @returns {Flow[]} */
function judgeStrays(flows, allFlows) {
  if (!flows.some((flow) => flow.isStray)) return flows;
  /** @param {Flow} flow */
  const faultOf = (flow) => `${flow.class} ${flow.why} ${flow.traffic} ${flow.destination} ${flow.host}`;
  /** @type {Map<string, { first: number, last: number }>} */
  const outages = new Map();
  for (const flow of removeStrayCopies(allFlows)) {
    if (flow.visit === null || flow.isStray || !hasProblem(flow)) continue;
    const fault = faultOf(flow);
    const { first, last } = outages.get(fault) ?? { first: flow.since, last: flow.at };
    outages.set(fault, { first: Math.min(first, flow.since), last: Math.max(last, flow.at) });
  }
  return flows.map((flow) => {
    const outage = flow.isStray ? outages.get(faultOf(flow)) : undefined;
    return outage !== undefined && outage.first - flow.at <= ONSET && flow.since <= outage.last ? { ...flow, isStray: false } : flow;
  });
}

/** Removes what the own node of a stray client with `hostNetwork` reports of the same calls, as `why/strays.rs` does.
    @param {Flow[]} flows */
function removeStrayCopies(flows) {
  const strays = flows.filter((flow) => flow.isStray);
  if (strays.length === 0) return flows;
  const known = new Set(strays.flatMap(({ visit, handshake }) => [visit, `${visit} ${handshake}`]));
  /** @param {Flow} flow */
  const isCopy = ({ visit, handshake, isFailure, reason, response }) =>
    handshake === null ? isFailure && !reason && response === "" && known.has(visit) : known.has(`${visit} ${handshake}`);
  return flows.filter((flow) => flow.reporter !== "source" || !isCopy(flow));
}

/** Returns a text such as `2 problems: 10 failed requests, 1 flow rejected`. It is empty if there is no problem.
    @param {{ problems: Problem[] }} tally */
export function describeProblems({ problems }) {
  /** @param {Problem} problem */
  const kindOf = ({ hasRequests, isHidden, flow }) => isHidden ? "hidden" : hasRequests ? "" : ["rejected", "undetermined"].includes(flow.class) ? flow.class : "with a symptom";
  const parts = ["", "rejected", "undetermined", "with a symptom", "hidden"].map((kind) => {
    const count = sumCounts(problems.filter((problem) => kindOf(problem) === kind));
    if (kind === "hidden") return count > 0 && `${countOf(count, "error")} hidden by retries`;
    return count > 0 && (kind === "" ? countOf(count, "failed request") : `${countOf(count, "flow")} ${kind}`);
  });
  return problems.length === 0 ? "" : `${countOf(problems.length, "problem")}: ${parts.filter(Boolean).join(", ")}`;
}

/** Lets the client's node judge what the server's node reports about the client's sidecar, as `why/tries.rs` does. Leaves
    out the sidecar's undetermined connections, and the tries of the requests that failed at the client. `hidden` has the
    failed tries of the requests that did not fail there.
    @param {Flow[]} flows @param {Flow[]} allFlows */
function judgeTries(flows, allFlows) {
  /** @param {Flow} flow */
  const pairsOf = (flow) => flow.servers.map((server) => `${flow.ips[0]} ${server}`);
  const wanted = new Set(flows.filter((flow) => flow.isFromSidecar).flatMap(pairsOf));
  /** @type {Map<string, { isHttp: boolean, failures: Flow[] }>} */
  const clients = new Map();
  for (const flow of wanted.size === 0 ? [] : allFlows) {
    for (const pair of flow.reporter === "source" ? pairsOf(flow).filter((own) => wanted.has(own)) : []) {
      const seen = clients.get(pair) ?? { isHttp: false, failures: [] };
      seen.isHttp ||= flow.isHttp;
      if (flow.class === "rejected" || flow.symptom) seen.failures.push(flow);
      clients.set(pair, seen);
    }
  }
  const shown = new Set(flows);
  /** @type {{ failed: Flow[], hidden: Flow[] }} */
  const judged = { failed: [], hidden: [] };
  for (const flow of flows) {
    const seen = flow.isFromSidecar ? pairsOf(flow).flatMap((pair) => clients.get(pair) ?? []) : [];
    if (seen.length > 0 && flow.class === "undetermined" && !flow.symptom && flow.match === null) continue;
    /** @param {Flow} other */
    const isSameRequest = (other) => other.symptom?.code === flow.symptom?.code
      && other.since - flow.at <= MAX_DISTANCE && flow.since - other.at <= MAX_DISTANCE;
    const request = flow.canBeRetried ? seen.map(({ failures }) => failures.find(isSameRequest)).find(Boolean) : undefined;
    if (request !== undefined && request.match !== null && shown.has(request)) continue;
    const isHidden = flow.canBeRetried && request === undefined && seen.some(({ isHttp }) => isHttp);
    (isHidden ? judged.hidden : judged.failed).push(flow);
  }
  return judged;
}

/** Counts a healthy connection between nodes once if one of its two reports is folded: the source's report counts.
    @param {Flow[]} flows @returns {Flow[]} */
function removeFoldedCopies(flows) {
  if (!flows.some((flow) => flow.folded)) return flows;
  const sources = flows.filter((flow) => flow.reporter === "source");
  const folded = new Set(sources.flatMap((flow) => flow.folded ?? []));
  const single = new Set(sources.map((flow) => flow.handshake));
  return flows.flatMap((flow) => {
    if (flow.reporter === "source" || flow.class === "rejected") return [flow];
    if (!flow.folded) return flow.handshake !== null && folded.has(flow.handshake) ? [] : [flow];
    const count = flow.count - flow.folded.filter((handshake) => folded.has(handshake) || single.has(handshake)).length;
    return count > 0 ? [{ ...flow, count }] : [];
  });
}

/** Keeps one of the two reports that joined recordings have of a connection between nodes: a rejection, or else one with
    a verdict, or else the source's.
    @param {Flow[]} flows */
function removeSecondReports(flows) {
  const destinations = new Map();
  for (const flow of flows) if (flow.reporter === "destination" && flow.handshake !== null) destinations.set(flow.handshake, flow);
  if (destinations.size === 0) return flows;
  /** @param {Flow} flow */
  const rank = (flow) => flow.class === "rejected" ? (flow.reason ? 3 : 2) : flow.class === "undetermined" || !flow.reason ? 0 : 1;
  const removed = new Set();
  for (const flow of flows) {
    const other = flow.reporter === "source" ? destinations.get(flow.handshake) : undefined;
    if (other !== undefined) removed.add(rank(other) > rank(flow) ? flow : other);
  }
  return flows.filter((flow) => !removed.has(flow));
}

/** Returns a function that takes a flow, and returns the flow whose verdict applies to it. The client's node and the
    server's node may report the same failed requests. The function then returns the report with the reason. If both
    have the reason, it returns the server's report.
    @param {Flow[]} allFlows @returns {(flow: Flow) => Flow} */
function matchReports(allFlows) {
  const reports = new Map();
  /** @param {Flow} flow */
  const periodOf = (flow) => Math.floor(Date.parse(flow.time) / PERIOD);
  /** @param {Flow} flow */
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

/** @param {{ count: number }[]} items */
function sumCounts(items) {
  return items.reduce((sum, { count }) => sum + count, 0);
}

/** @param {Flow[]} failed @param {Flow[]} allFlows @param {boolean} isHidden */
function groupByCause(failed, allFlows, isHidden) {
  if (failed.length === 0) return [];
  /** @type {Map<string, Problem>} */
  const groups = new Map();
  const findVerdict = matchReports(allFlows);
  for (const flow of failed) {
    const verdict = findVerdict(flow);
    const key = `${verdict.class} ${verdict.why} ${verdict.destination} ${isHidden}`;
    let group = groups.get(key);
    if (group === undefined) {
      group = { key, isHidden, count: 0, counted: [], failed: [], callers: new Set(), flow: verdict, to: verdict.destination, hasRequests: false, responses: new Set(), first: flow.time, last: flow.time, pairs: new Map() };
      groups.set(key, group);
    }
    group.failed.push(flow);
    // Only the client's node knows what the client called.
    if (flow.reporter === "source") group.to = flow.destination;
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
  for (const group of groups.values()) {
    // Both nodes may report the same requests, so only the node with more of them counts.
    const [flows, source, destination] = ["flows", "source", "destination"].map((side) =>
      group.failed.filter((flow) => (flow.match === null ? "flows" : flow.reporter) === side));
    group.counted = flows.concat(sumCounts(destination) > sumCounts(source) ? destination : source);
    group.count = sumCounts(group.counted);
  }
  return [...groups.values()];
}
