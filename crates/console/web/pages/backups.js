// The Backups page: the state of the continuous backup, and what each timeline can restore.

import { call } from "../core/api.js";
import { h, patch, svg } from "../core/dom.js";
import { count, counted, dateTime, sentence, size } from "../core/format.js";
import { monitor, newestReport, subscribe } from "../core/monitor.js";
import { live, state } from "../ui/states.js";
import { time, unknown } from "../ui/text.js";
import { badge, card, notice, pageHeader, stats, table } from "../ui/widgets.js";
/** @import { Backups, Cluster, MemberReport, Timeline } from "../api.js" */
/** @import { Section } from "../ui/shell.js" */

/** @type {Section["open"]} */
export function backupsPage(_, signal) {
  const [status, body] = [h("div", "page"), h("div", "page")];
  subscribe(signal, () => patch(status, monitor.cluster && progress(monitor.cluster)));
  // Listing a bucket costs money, so it is not repeated often.
  live(body, signal, { load: (options) => call("backups", {}, options), render: timelines, interval: () => 60_000 });
  const header = pageHeader("Backups", "The revisions and times to which the cluster can be restored.");
  return { element: h("div", "page", header, status, body) };
}

/** @param {Cluster} cluster */
function progress(cluster) {
  const states = cluster.members.flatMap(({ name, report }) =>
    report?.backup ? { name, key: keyInUse(report), ...report.backup } : [],
  );
  if (states.length === 0) return null;
  const writer = states.find(({ writing }) => writing);
  const newest = writer ?? states.toSorted((a, b) => (b.archived_revision ?? 0) - (a.archived_revision ?? 0))[0];
  const [archived, revision] = [newest.archived_revision, newestReport(cluster)?.store.revision];
  const figures = stats([
    ["Written by", writer?.name ?? "Nobody"],
    [
      "Archived revision",
      archived === null ? unknown() : count(archived),
      revision && `the store is at ${count(revision)}`,
    ],
    ["Complete until", time(newest.complete_until)],
    ["Encryption key", writer?.key ?? unknown()],
  ]);
  const errors = states.map(
    ({ name, error }) =>
      error !== null && notice("critical", h("strong", null, `The backup fails on ${name}. `), sentence(error)),
  );
  const known = states.filter(({ key }) => key !== null);
  const disagreement =
    known.some(({ key }) => key !== known[0].key) &&
    notice(
      "warning",
      h("strong", null, "The members' encryption keys differ. "),
      `${known.map(({ name, key }) => `${name}: ${key}`).join(", ")}.`,
    );
  return [errors, disagreement, h("div", "card", figures)];
}

/**
 * The key with which a member encrypts the backup when it leads.
 * @param {MemberReport} report
 */
function keyInUse({ settings }) {
  if (!("backup-key-file" in settings)) return null;
  const [key] = settings["backup-key-file"].split(" ");
  return key === "" || settings["backup-unencrypted"] === "true" ? "None" : `${key}…`;
}

/** @param {Backups} backups */
function timelines({ location, timelines: all }) {
  if (location === null) {
    const advice =
      "Start every member with `--backup-to DIRECTORY` or `--backup-to s3://BUCKET/PATH` for point-in-time recovery.";
    return h("div", "card", state("backups", "No backup is configured", advice));
  }
  const empty = h(
    "div",
    "card",
    state("backups", "Nothing is archived yet", "A timeline begins with the first snapshot."),
  );
  return [
    h("p", "muted", "Location: ", h("span", "bytes", location)),
    all.length > 0 ? all.toReversed().map(timelineCard) : empty,
  ];
}

/**
 * @param {Timeline} timeline
 * @param {number} position
 */
function timelineCard(timeline, position) {
  const { id, origin, snapshots, bytes, ranges, gaps, damaged } = timeline;
  const rangeTable = table(
    [
      { title: "Restorable from", cell: (range) => dateTime(range.from_time) },
      { title: "To", cell: (range) => dateTime(range.to_time) },
      {
        title: "Revisions",
        class: "number",
        cell: (range) => `${count(range.from_revision)} to ${count(range.to_revision)}`,
      },
    ],
    ranges,
  );
  const body = [
    h("div", "padded stack", h("p", "muted", sentence(origin)), ranges.length > 0 && timeBar(timeline)),
    gaps.map(({ description }) => notice("warning", h("strong", null, "Gap. "), sentence(description))),
    damaged.map((path) => notice("critical", h("strong", null, "Corrupt object: "), path)),
    ranges.length > 0 ? rangeTable : state("warning", "Nothing in this timeline can be restored"),
  ];
  const summary = h("span", "muted", `${counted(snapshots, "snapshot")} · ${size(bytes)}`);
  return card(`Timeline ${id}`, body, summary, position === 0 && badge("info", "Latest"));
}

/**
 * The restorable ranges on a time axis. What lies between them is a gap.
 * @param {Timeline} timeline
 */
function timeBar({ ranges }) {
  const start = Math.min(...ranges.map((range) => range.from_time));
  const end = Math.max(...ranges.map((range) => range.to_time));
  /** @param {number} ms */
  const percent = (ms) => (end > start ? (100 * ms) / (end - start) : 100);
  const parts = ranges.map(({ from_time: from, to_time: to }) => {
    const width = Math.max(percent(to - from), 0.5);
    const box = { x: `${Math.min(percent(from - start), 100 - width)}%`, width: `${width}%`, height: "100%" };
    return svg("rect", box, svg("title", null, `${dateTime(from)} to ${dateTime(to)}`));
  });
  const ends = [start, end].map((millis) => h("small", null, dateTime(millis)));
  return h("div", "timeline", svg("svg", { "aria-hidden": true }, parts), ends);
}
