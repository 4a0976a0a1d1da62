// The Overview page: health, charts, members, repairs, the doctor's findings and recent events.

import { call } from "../core/api.js";
import { h, patch } from "../core/dom.js";
import { compact, count, counted, latency, rounded, size } from "../core/format.js";
import { monitor, nameById, newestReport, subscribe } from "../core/monitor.js";
import { chart } from "../ui/chart.js";
import { icon } from "../ui/icons.js";
import { failure, live, loading } from "../ui/states.js";
import { unknown } from "../ui/text.js";
import { card, pageHeader, stats, toneIcon, withCode } from "../ui/widgets.js";
import { demoPanel } from "./cluster/demo.js";
import { eventFeed } from "./cluster/events.js";
import { membersTable } from "./cluster/members.js";
import { historyProblems, repairsCard, repairSummary } from "./cluster/repairs.js";
/** @import { Cluster, Diagnosis, Finding, Severity } from "../api.js" */
/** @import { Section } from "../ui/shell.js" */
/** @import { Tone } from "../ui/widgets.js" */

/** @type {Record<Severity, Tone>} */
const TONES = { ok: "ok", info: "info", unknown: "neutral", warning: "warning", critical: "critical" };

/** @type {Section["open"]} */
export function overviewPage(_, signal) {
  const [health, members, findings] = [h("section", { class: "card", "aria-label": "Health" }), h("div"), h("div")];
  const charts = [
    chart(
      "Requests per second",
      [
        { label: "Writes", field: "writes" },
        { label: "Reads", field: "reads" },
      ],
      (value) => (value < 10_000 ? rounded(value) : compact(value)),
    ),
    chart(
      "Mean latency",
      [
        { label: "Writes", field: "writeMs" },
        { label: "Reads", field: "readMs" },
      ],
      latency,
    ),
    chart(
      "Store size",
      [
        { label: "In use", field: "usedBytes" },
        { label: "File", field: "sizeBytes" },
      ],
      size,
      1024,
    ),
  ];
  const doctor = live(findings, signal, {
    load: (options) => call("doctor", {}, options),
    render: findingList,
    interval: () => 10_000,
  });

  let summary = monitor.cluster?.summary;
  subscribe(signal, () => {
    const { cluster, error } = monitor;
    patch(health, cluster ? healthSummary(cluster) : error ? failure(error) : loading());
    patch(members, cluster ? membersTable(cluster) : loading());
    charts.forEach(({ draw }) => draw());
    if (summary !== undefined && summary !== cluster?.summary) doctor.refresh();
    summary = cluster?.summary;
  });

  const plots = charts.map(({ element }) => element);
  const [demo, repairs] = [demoPanel(signal), repairsCard(signal)];
  const element = h(
    "div",
    "page",
    pageHeader("Overview", "The health of the cluster and its members."),
    health,
    // In the demo, the repairs belong next to the controls that cause them.
    demo && [demo, repairs],
    h("div", "grid three", plots),
    card("Members", members),
    !demo && repairs,
    h("div", "grid two", card("Doctor's findings", findings), card("Events", eventFeed(signal))),
  );
  return { element };
}

/** @param {Cluster} cluster */
function healthSummary(cluster) {
  const report = newestReport(cluster);
  const isDegraded = cluster.members.some(({ contact }) => contact === "none") || report?.store.alarms.length;
  const problems = historyProblems(monitor.repairs);
  const repairs = monitor.unhealthy?.map(repairSummary) ?? ["The repair status is unknown."];
  repairs.push(...problems.map(({ text }) => text));
  const needsAttention = isDegraded || monitor.unhealthy?.length || problems.length + monitor.witnessProblems.length > 0;
  const quorumTone = needsAttention ? "warning" : monitor.unhealthy ? "ok" : "neutral";
  const isCritical = !cluster.has_quorum || problems.some(({ tone }) => tone === "critical");
  const tone = monitor.error ? "neutral" : isCritical ? "critical" : quorumTone;
  // The server's summary does not consider repairs, and would call the cluster healthy.
  const isOtherwiseHealthy = repairs.length > 0 && cluster.has_quorum && !isDegraded;
  const sentences = isOtherwiseHealthy ? [...repairs, "The cluster has a quorum."] : [cluster.summary, ...repairs];
  const headline = h("div", `health ${tone}`, toneIcon(tone), h("p", null, sentences.join(" ")));
  if (!report) return headline;
  const { store, raft } = report;
  const reports = cluster.members.flatMap((member) => member.report ?? []);
  /** @param {"connections" | "watchers"} name */
  const total = (name) => reports.reduce((sum, { counters }) => sum + counters[name], 0);
  const compacted =
    store.compacted_revision > 0 ? `compacted to ${count(store.compacted_revision)}` : "never compacted";
  return [
    headline,
    stats([
      ["Leader", cluster.leader === null ? "None" : nameById(cluster.leader), `term ${count(raft.term)}`],
      ["Revision", count(store.revision), compacted],
      ["Keys", store.keys === null ? unknown() : count(store.keys), store.keys === null && "not counted yet"],
      ["Store", size(store.size_bytes), store.quota_bytes === null ? "no quota" : `quota ${size(store.quota_bytes)}`],
      ["Connections", count(total("connections")), counted(total("watchers"), "watcher")],
    ]),
  ];
}

/** @param {Diagnosis} diagnosis */
function findingList({ findings }) {
  const open = findings.filter(({ severity }) => severity !== "ok" && severity !== "unknown");
  const incomplete = findings.filter(({ severity }) => severity === "unknown");
  const passed = findings.filter(({ severity }) => severity === "ok");
  const summary = h("summary", "ok", icon("ok"), `${counted(passed.length, "check")} passed`);
  return [
    h("ul", "feed", open.map(findingItem)),
    incomplete.length > 0 &&
      h(
        "details",
        { class: "passed", open: open.length === 0 },
        h("summary", "neutral", toneIcon("neutral"), counted(incomplete.length, "incomplete check")),
        h("ul", "feed", incomplete.map(findingItem)),
      ),
    passed.length > 0 &&
      h("details", { class: "passed", open: open.length === 0 }, summary, h("ul", "feed", passed.map(findingItem))),
  ];
}

/** @param {Finding} finding */
function findingItem({ check, severity, message, fix }) {
  const tone = TONES[severity] ?? "neutral";
  const text = [
    h("p", null, withCode(message)),
    fix !== null && h("p", "muted", withCode(fix)),
    h("small", null, `${check} · ${severity}`),
  ];
  return h("li", tone, toneIcon(tone), h("div", null, text));
}
