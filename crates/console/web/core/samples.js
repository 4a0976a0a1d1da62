// The last five minutes of request rates, latencies and sizes, computed from the members' counters.

/** @import { Cluster, Counters, Id, MemberReport } from "../api.js" */
/**
 * Null stands for no measurement.
 * @typedef {object} Sample
 * @property {number} time
 * @property {number | null} reads per second, on all members together
 * @property {number | null} writes
 * @property {number | null} readMs the mean latency
 * @property {number | null} writeMs
 * @property {number | null} sizeBytes of the largest store
 * @property {number | null} usedBytes
 */

export const WINDOW_MS = 300_000;
/** Samples that are further apart are not connected: the tab was hidden, or the server was lost. */
export const MAX_STEP_MS = 8000;
const MIN_STEP_MS = 900;

/** @type {Sample[]} */
export const samples = [];
/** @type {Map<Id, MemberReport>} */
let previous = new Map();

/** @param {Cluster} cluster */
export function addSample(cluster) {
  const time = Date.now();
  if (Math.abs(time - (samples.at(-1)?.time ?? 0)) < MIN_STEP_MS) return;
  const reports = cluster.members.flatMap(({ report }) => report ?? []);
  // Counters restart with the process, so only two reports of the same process are compared.
  const steps = reports.flatMap((now) => {
    const then = previous.get(now.id);
    const ms = then?.started === now.started ? now.time - then.time : 0;
    return then && ms > 0 && ms < MAX_STEP_MS ? [{ now: now.counters, then: then.counters, seconds: ms / 1000 }] : [];
  });
  previous = new Map(reports.map((report) => [report.id, report]));

  /** @param {keyof Counters} name */
  const rate = (name) => steps.reduce((sum, { now, then, seconds }) => sum + (now[name] - then[name]) / seconds, 0);
  /** @param {"size_bytes" | "used_bytes"} name */
  const largest = (name) => (reports.length > 0 ? Math.max(...reports.map(({ store }) => store[name])) : null);
  const [reads, writes] = [rate("reads"), rate("writes")];
  samples.push({
    time,
    reads: steps.length > 0 ? reads : null,
    writes: steps.length > 0 ? writes : null,
    readMs: reads > 0 ? (1000 * rate("read_seconds")) / reads : null,
    writeMs: writes > 0 ? (1000 * rate("write_seconds")) / writes : null,
    sizeBytes: largest("size_bytes"),
    usedBytes: largest("used_bytes"),
  });
  while (samples[0].time < time - WINDOW_MS) samples.shift();
}
