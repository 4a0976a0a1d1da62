// Polls the state of the cluster for all pages, and keeps the last response when the server is lost. Users other than
// root may not see the cluster; for them it only checks the connection and whether there is a leader.

import { ApiError, attempt, call, Code, isLoggingIn } from "./api.js";
import { poll } from "./poll.js";
import { currentRoute } from "./route.js";
import { addSample } from "./samples.js";
import { session } from "./session.js";
/** @import { Cluster, Demo, Id, Member, MemberRepairs, MemberReport, Repairs, Witness } from "../api.js" */

/** The data is marked as stale when a poll takes this long. */
const LATE_MS = 4000;

export const monitor = {
  /** @type {Cluster | null} */
  cluster: null,
  /** The cluster's name, or empty while it is unknown. */
  name: "",
  /**
   * The members that are damaged or being repaired, or null without a current report.
   * @type {MemberRepairs[] | null}
   */
  unhealthy: [],
  /**
   * The last repair report of each member.
   * @type {MemberRepairs[]}
   */
  repairs: [],
  /**
   * What needs attention about the witness, the most severe first.
   * @type {Witness["findings"]}
   */
  witnessProblems: [],
  /** @type {Demo | null} */
  demo: null,
  /**
   * Why the last poll failed, if it did.
   * @type {ApiError | null}
   */
  error: null,
  /**
   * Since when there has been no quorum. For users other than root, since when the member has known no leader.
   * @type {number | null}
   */
  quorumLost: null,
  /** When the server last responded. */
  updated: Date.now(),
};

const changes = new EventTarget();
const notify = () => changes.dispatchEvent(new Event("change"));
/** @type {(() => void)[]} */
const refreshers = [];

/**
 * Calls `render` now and after every poll.
 * @param {AbortSignal} signal
 * @param {() => void} render
 */
export function subscribe(signal, render) {
  changes.addEventListener("change", render, { signal });
  render();
}

export function refreshMonitor() {
  refreshers.forEach((refresh) => refresh());
}

/** @param {AbortSignal} signal */
export function startMonitor(signal) {
  monitor.unhealthy = session.is_root ? null : [];
  monitor.repairs = [];
  monitor.witnessProblems = [];
  refreshers.push(poll(signal, pollCluster));
  poll(signal, loadName);
  if (session.is_root) refreshers.push(poll(signal, pollRepairs), poll(signal, pollWitness));
  if (session.gateway === "demo" && session.is_root) refreshers.push(poll(signal, pollDemo));
}

/** @param {Repairs} repairs */
export function recordRepairs({ members }) {
  monitor.repairs = members;
  monitor.unhealthy = members.filter(({ state }) => state !== "healthy");
  notify();
}

/** @param {AbortSignal} signal */
async function loadName(signal) {
  const result = await attempt(call("cluster/name", {}, { signal }));
  if (result instanceof ApiError) return result.unanswered ? 3000 : 60_000;
  monitor.name = result.name ?? "";
  notify();
  return Infinity;
}

const interval = () => (currentRoute().page === "raft" ? 500 : 1000);

/** @param {AbortSignal} signal */
async function pollCluster(signal) {
  const late = setTimeout(() => {
    if (isLoggingIn()) return;
    monitor.error ??= new ApiError(Code.NO_CONNECTION, "The server is not responding.");
    notify();
  }, LATE_MS);
  const result = await attempt(call(session.is_root ? "cluster" : "session", {}, { signal }));
  clearTimeout(late);
  if (signal.aborted) return 0;
  if (result instanceof ApiError) {
    monitor.error = result;
  } else {
    monitor.error = null;
    monitor.updated = Date.now();
    if ("members" in result) {
      monitor.cluster = result;
      addSample(result);
    }
    const hasQuorum = "members" in result ? result.has_quorum : result.has_leader;
    monitor.quorumLost = hasQuorum ? null : (monitor.quorumLost ?? monitor.updated);
  }
  notify();
  return session.is_root ? interval() : 3000;
}

/** @param {AbortSignal} signal */
async function pollWitness(signal) {
  const result = await attempt(call("witness", { check: session.gateway === "demo" }, { signal }));
  if (signal.aborted) return 0;
  const findings = result instanceof ApiError ? [] : result.findings;
  monitor.witnessProblems = findings.filter(({ severity }) => severity === "warning" || severity === "critical");
  notify();
  return result instanceof ApiError || result.url !== null ? 2000 : 30_000;
}

/** @param {AbortSignal} signal */
async function pollRepairs(signal) {
  const markUnknown = () => {
    monitor.unhealthy = null;
    notify();
  };
  const late = setTimeout(markUnknown, LATE_MS);
  const result = await attempt(call("repairs", {}, { signal }));
  clearTimeout(late);
  if (signal.aborted) return 0;
  if (result instanceof ApiError) markUnknown();
  else recordRepairs(result);
  return interval();
}

/** @param {AbortSignal} signal */
async function pollDemo(signal) {
  const result = await attempt(call("local/demo/state", {}, { signal }));
  if (signal.aborted) return 0;
  monitor.demo = result instanceof ApiError ? null : result;
  notify();
  return interval();
}

/**
 * A member's name, or its ID if it has not started yet.
 * @param {Member} member
 */
export const nameOf = (member) => member.name || member.id;

/** @param {Id} id */
export function nameById(id) {
  return monitor.cluster?.members.find((member) => member.id === id)?.name || id;
}

/**
 * The report of the member that has applied the most.
 * @param {Cluster} cluster
 * @returns {MemberReport | undefined}
 */
export function newestReport(cluster) {
  const reports = cluster.members.flatMap(({ report }) => report ?? []);
  return reports.sort((a, b) => b.raft.applied - a.raft.applied)[0];
}
