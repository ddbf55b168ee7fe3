// Decides whether a problem of the view `why` still fails, has stopped or is fixed. The rules are those of
// `why/state.rs`, without the daemon's simulation. All times are in milliseconds.

import { BY_CONFIGURATION, BY_REQUEST, OF_DEPARTED_POD } from "./reasons.js";

/**
 * @typedef {object} Flow The fields of `summarize` in `flows.js` that this file reads.
 * @property {string} id
 * @property {string} class
 * @property {string} reason
 * @property {?object} symptom
 * @property {string} reporter
 * @property {string} route
 * @property {string} call
 * @property {string} target
 * @property {string} payload
 * @property {string[]} ips
 * @property {number} at
 * @property {number} since
 * @property {number} count
 * @property {boolean} isFailure
 * @property {boolean} isLookup
 * @property {boolean} isConnecting
 * @property {boolean} isOnlyRouteOpen
 * @property {boolean} isStray
 * @property {boolean} hasWorked
 * @property {boolean} dependsOnRequest
 * @property {string} caller
 * @property {string[]} servers
 */
/** @typedef {Map<string, Map<string, number[]>>} Successes */

/** The time by which the record of a failure may follow the failure itself. */
const REPORT_DELAY = 10_000;
/** The longest time by which the verdict on a failure may follow that on the next, successful try. */
export const MAX_DISTANCE = 15_000;
/** The shortest silence that ends a problem if no call has worked since, or if it has too few failures for an interval. */
const MIN_SILENCE = 70_000;
const MAX_SILENCE = 660_000;
/** The number of failures from which they have an interval, and are no accident of load balancing. */
const MIN_SERIES = 3;

/** Returns whether a flow belongs to a problem. A pool or a check of the port opens connections and never uses them.
    @param {Flow} flow */
export function hasProblem(flow) {
  return (flow.class === "rejected" && !flow.isStray) || Boolean(flow.symptom)
    || (flow.class === "undetermined" && flow.reason !== "no-payload" && !flow.isOnlyRouteOpen);
}

/** Returns the sorted times of the successful flows on the routes of `failed`: a map from the route to a map from each
    form of a call to its times.
    @param {Flow[]} failed @param {Flow[]} allFlows */
export function indexSuccesses(failed, allFlows) {
  /** @type {Successes} */
  const routes = new Map(failed.map((flow) => [flow.route, new Map()]));
  const failedIds = new Set();
  /** @type {Map<string, Flow[]>} */
  const alike = new Map();
  for (const flow of allFlows) {
    if (flow.isFailure) failedIds.add(flow.id);
    else if (flow.hasWorked) append(alike, flow.call, flow);
  }
  for (const flows of alike.values()) {
    const [{ route, reporter, payload, target, ips }] = flows;
    const calls = routes.get(route);
    if (calls === undefined) continue;
    for (const form of new Set(reporter === "source" ? ["", "source ", `source ${payload}`] : [""])) {
      const key = JSON.stringify([form, target, ips[0]]);
      for (const flow of flows) if (!failedIds.has(flow.id)) append(calls, key, flow.at);
    }
  }
  for (const calls of routes.values()) {
    // The first success of each pair of pods is also listed without the client, and without both pods.
    for (const [key, times] of [...calls]) {
      const [form, target] = JSON.parse(key);
      times.sort((a, b) => a - b);
      for (const wider of [[form, target], [form]]) append(calls, JSON.stringify(wider), times[0]);
    }
    for (const times of calls.values()) times.sort((a, b) => a - b);
  }
  return routes;
}

/** @template T @param {Map<string, T[]>} map @param {string} key @param {T} value */
function append(map, key, value) {
  const values = map.get(key);
  if (values === undefined) map.set(key, [value]);
  else values.push(value);
}

/** Returns the last time at which failures of the pods that report `failed` were only counted, or 0, as `why/samples.rs` does.
    @param {Flow[]} failed @param {{ ip: string, namespace: ?string, workload: ?string, until: string }[]} sampled */
export function findLastCounted(failed, sampled) {
  return sampled.reduce((last, { ip, namespace, workload, until }) => {
    const [time, names] = [Date.parse(until), [ip, `${namespace}/${workload}`]];
    /** @param {Flow} flow */
    const isOfPod = (flow) => (flow.reporter === "source" ? [flow.caller] : flow.servers).some((name) => names.includes(name));
    return failed.some((flow) => flow.since <= time && isOfPod(flow)) ? Math.max(last, time) : last;
  }, 0);
}

/** Returns `{ name, rank, worksSince }` for the `failed` flows of one problem, whose verdict is that of `verdict`. A
    problem with a lower `rank` comes first. `worksSince` is null unless all calls were seen to work again.
    Until `lastCounted`, the problem may have failed without a record.
    @param {Flow} verdict @param {Flow[]} failed @param {Successes} successes @param {number} now */
export function judgeState(verdict, failed, successes, now, lastCounted = 0) {
  const isConfigured = BY_CONFIGURATION.has(verdict.reason);
  const isRuntime = !isConfigured && !BY_REQUEST.has(verdict.reason);
  const anyServer = !isRuntime || OF_DEPARTED_POD.has(verdict.reason);
  /** @param {Flow} flow */
  const formOf = (flow) => isRuntime || flow.reporter !== "source" ? "" : `source ${flow.payload}`;
  /** @type {Map<string, Flow[]>} */
  const calls = new Map();
  const sorted = [...failed].sort((a, b) => a.at - b.at);
  for (const flow of sorted) append(calls, `${flow.route} ${flow.ips[0]} ${flow.target} ${formOf(flow)}`, flow);
  const open = new Set();
  let [isFailing, isFixed, worksSince] = [false, isConfigured, 0];
  for (const flows of calls.values()) {
    const [flow] = flows;
    /** @param {string[]} pods */
    const timesOf = (...pods) => successes.get(flow.route)?.get(JSON.stringify([formOf(flow), ...pods])) ?? [];
    let recovery = findRecovery(flows, timesOf(flow.target, flow.ips[0]), anyServer ? timesOf() : timesOf(flow.target), now);
    if (recovery !== null && lastCounted >= recovery.since) {
      const since = timesOf(flow.target, flow.ips[0]).find((time) => time > lastCounted);
      recovery = since !== undefined && now - lastCounted > REPORT_DELAY ? { ...recovery, since } : null;
    }
    if (recovery === null || verdict.dependsOnRequest) {
      for (const other of flows) open.add(other);
      isFailing ||= !isOverdue(flows, MIN_SILENCE, now);
      continue;
    }
    // A Service has several endpoints, so a single success may be luck.
    const isOneServer = flow.reporter === "source" && !flow.target.startsWith("svc/");
    isFixed &&= recovery.isClearCut && (isOneServer || flows.reduce((sum, { count }) => sum + count, 0) >= MIN_SERIES);
    worksSince = Math.max(worksSince, recovery.since);
  }
  if (open.size === 0) return isFixed ? { name: "fixed", rank: 4, worksSince } : { name: "stopped", rank: 3, worksSince };
  isFailing ||= !isOverdue(sorted.filter((flow) => open.has(flow)), MIN_SILENCE, now) || now - lastCounted <= MIN_SILENCE;
  const isUncertain = verdict.class === "undetermined" && !verdict.isConnecting;
  if (!isFailing) return isUncertain ? { name: "stopped", rank: 5, worksSince: null } : { name: "stopped?", rank: 2, worksSince: null };
  return isUncertain ? { name: "ongoing", rank: 1, worksSince: null } : { name: "failing", rank: 0, worksSince: null };
}

/** Returns `{ since, isClearCut }` if a call works again, or else null. `own` has the times at which the call worked,
    and `successors` those at which it began to work between other pods of the same workloads.
    @param {Flow[]} flows @param {number[]} own @param {number[]} successors @param {number} now */
function findRecovery(flows, own, successors, now) {
  const [first, last] = [flows.reduce((time, flow) => Math.min(time, flow.since), Infinity), flows[flows.length - 1].at];
  const hasCeased = isOverdue(flows, 0, now);
  /** @param {number[]} times @param {number} time */
  const after = (times, time) => times.find((other) => other > time);
  const firstSuccess = after(own, first);
  if (flows[0].isLookup) {
    // A look-up has no connection that could stay open. If it has worked between its failures, it may fail again.
    const since = after(own, last);
    return since !== undefined && (since === firstSuccess || hasCeased) ? { since, isClearCut: since === firstSuccess } : null;
  }
  if (firstSuccess === undefined) {
    const successor = after(successors, first);
    return hasCeased && successor !== undefined ? { since: Math.max(successor, last), isClearCut: true } : null;
  }
  // A change does not reach an open connection, so a new connection that works says nothing about it.
  if (firstSuccess > last && !flows[flows.length - 1].isFailure) return { since: firstSuccess, isClearCut: true };
  const nearEnd = Math.max(last - MAX_DISTANCE, first);
  const success = after(own, last);
  if (!hasCeased || success === undefined) return null;
  return { since: success, isClearCut: firstSuccess > last || (firstSuccess > nearEnd && nearEnd > first) };
}

/** Returns whether the next failure should have been reported by `now`. A client in back-off doubles its interval.
    @param {Flow[]} flows @param {number} minSilence @param {number} now */
function isOverdue(flows, minSilence, now) {
  const interval = flows.reduce((longest, flow, index) => Math.max(longest, flow.at - flow.since, flow.at - (flows[index - 1] ?? flow).at), 0);
  const silence = Math.max(2 * interval + REPORT_DELAY, flows.length < MIN_SERIES ? MIN_SILENCE : minSilence);
  return now - flows[flows.length - 1].at > Math.min(silence, MAX_SILENCE);
}
