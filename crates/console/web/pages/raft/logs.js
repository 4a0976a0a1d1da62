// Draws the members' logs as in figures 6 and 7 of the Raft paper: a row for each member, a column for each index,
// and in each cell the term of the entry.

import { h, svg } from "../../core/dom.js";
import { count, counted, size } from "../../core/format.js";
import { badge } from "../../ui/widgets.js";
import { roleBadge } from "../cluster/members.js";
import { chooseColumns, widthOf } from "./columns.js";
import { termAt, termClass } from "./model.js";
/** @import { Raft } from "../../api.js" */
/** @import { Peer, Picture, Span } from "./model.js" */
/** @typedef {Span & { x: number, width: number }} Column */
/** @typedef {keyof typeof MARKERS} Marker */

const CELL = 28;
/** The space above and below the cells, for markers. */
const MARGIN = 14;
const DIGIT_WIDTH = 6.5;
const LABEL_GAP = 12;
/** Shapes around the origin. The leader's markers are above the cells, and the member's own are below. */
const MARKERS = {
  commit: { path: "M0,-4.5 5,4H-5z", dx: -6, y: MARGIN + CELL + 8 },
  applied: { path: "M0,-4.5 4.5,0 0,4.5-4.5,0z", dx: 6, y: MARGIN + CELL + 8 },
  match: { path: "M-4,0a4,4 0 1 0 8,0a4,4 0 1 0-8,0", dx: 0, y: 6 },
  next: { path: "M0,-5V4M-3.5,.5 0,4 3.5,.5", dx: 0, y: 6 },
};

/**
 * @param {Picture} picture
 * @param {number} width of a row of cells, in pixels
 */
export function logs(picture, width) {
  let x = 1;
  const columns = chooseColumns(picture, Math.max(Math.floor((width - 2) / CELL), 6)).map((span) => {
    const column = { ...span, x, width: CELL * widthOf([span]) };
    x += column.width;
    return column;
  });
  const rows = picture.peers.map((peer) =>
    h("div", { class: "log", role: "group", "aria-label": `Log of ${peer.name}` }, heading(peer), row(peer, columns)),
  );
  return [h("div", "log ruler", h("small", null, "Log index"), ruler(columns, width)), rows];
}

/** @param {Peer} peer */
function heading({ name, report, isLive, trouble }) {
  const detail = report && (isLive ? `term ${count(report.raft.term)}` : "last known log");
  const badges = [isLive && report && roleBadge(report), trouble && badge("critical", trouble)];
  return h("div", "log-heading", h("p", null, h("strong", null, name), h("small", null, detail)), h("p", null, badges));
}

/**
 * Labels as many columns as have room, from the right.
 * @param {Column[]} columns
 * @param {number} available
 */
function ruler(columns, available) {
  let free = available + LABEL_GAP;
  const labels = columns.toReversed().map(({ from, to, x, width }, position) => {
    const [text, centre] = [count(from), x + width / 2];
    const half = (text.length * DIGIT_WIDTH) / 2;
    if (from !== to || position === 0 || centre + half + LABEL_GAP > free || centre < half) return null;
    free = centre - half;
    return [svg("text", { x: centre, y: 11 }, text), svg("path", { d: `M${centre},15v5` })];
  });
  return svg("svg", { height: 20, "aria-hidden": true }, labels);
}

/**
 * @param {Peer} peer
 * @param {Column[]} columns
 */
function row(peer, columns) {
  const raft = peer.report?.raft;
  if (!raft) {
    const match = peer.progress?.match_index
      ? ` The leader's match index for it is ${count(peer.progress.match_index)}.`
      : "";
    return h("div", null, h("p", "remark unknown neutral", `It has not reported its log.${match}`), remark(peer));
  }
  /**
   * @param {Marker} name
   * @param {number | undefined} index
   */
  function mark(name, index = 0) {
    const column = columns.find(({ from, to }) => from <= index && index <= to);
    const { dx, y } = MARKERS[name];
    return column && marker(name, column.x + column.width / 2 + dx, y, `${name} index ${count(index)}`);
  }
  const drawing = svg(
    "svg",
    { height: CELL + 2 * MARGIN, class: peer.isLive ? null : "faded", "aria-hidden": true },
    columns.map((column) => cell(peer, raft, column)),
    mark("commit", raft.commit),
    mark("applied", raft.applied),
    mark("match", peer.progress?.match_index),
    mark("next", peer.progress?.next_index),
  );
  return h("div", null, drawing, remark(peer));
}

/**
 * @param {Marker} name
 * @param {number} x
 * @param {number} y
 * @param {string} title
 */
function marker(name, x, y, title) {
  const attributes = { class: `marker ${name}`, d: MARKERS[name].path, transform: `translate(${x} ${y})` };
  return svg("path", attributes, svg("title", null, title));
}

/**
 * What a member has in a column.
 * @param {Peer} peer
 * @param {Raft} raft
 * @param {Span} span
 */
function describe({ conflict, repaired }, raft, { from, to }) {
  const term = termAt(raft, to);
  if (to < raft.first_index) return { kind: "compacted", term: null, text: "in a snapshot" };
  if (term === null || term !== termAt(raft, from)) return { kind: "mixed", term: null, text: "earlier terms" };
  if (conflict && to >= conflict.from) return { kind: "conflict", term, text: "conflicts with the leader's log" };
  if (to > raft.commit) return { kind: "uncommitted", term, text: "not known to be committed" };
  if (repaired && from >= repaired.from && to <= repaired.to) return { kind: "repaired", term, text: "overwritten" };
  return { kind: "committed", term, text: "committed" };
}

/**
 * @param {Peer} peer
 * @param {Raft} raft
 * @param {Column} column
 */
function cell(peer, raft, column) {
  const { from, to, x, width } = column;
  const box = svg("rect", { x: x + 1, y: MARGIN + 1, width: width - 2, height: CELL - 2, rx: 4 });
  if (from > raft.last_index) return svg("g", "cell absent", box);
  const { kind, term, text } = describe(peer, raft, { from, to: Math.min(to, raft.last_index) });
  const entries = from === to ? `Entry ${count(from)}` : `Entries ${count(from)} to ${count(to)}`;
  const isConfiguration = from === to && from === raft.config_index;
  const label = from !== to ? `⋯${shortCount(to - from + 1)}⋯` : term === null ? "" : shortTerm(term);
  return svg(
    "g",
    `cell ${kind} ${term === null ? "" : termClass(term)} ${from === to ? "" : "folded"}`,
    svg(
      "title",
      null,
      entries,
      term !== null && `, term ${term}`,
      `: ${text}`,
      isConfiguration && "; the configuration",
    ),
    box,
    svg("text", { x: x + width / 2, y: MARGIN + CELL / 2 + 4 }, label),
    isConfiguration && svg("path", { class: "configuration", d: `M${x + width - 11},${MARGIN + 2}h9v9z` }),
  );
}

/** @param {number} entries */
const shortCount = (entries) => entries.toLocaleString("en-US", { notation: "compact", maximumFractionDigits: 0 });

/** @param {number} term */
const shortTerm = (term) => (term < 1000 ? String(term) : `’${String(term).slice(-2)}`);

/** @param {Peer} peer */
function remark({ report, isLive, progress, conflict }) {
  if (progress?.state === "snapshot") {
    const sent = size(progress.snapshot_bytes ?? 0);
    return h("p", "remark info", `The leader has compacted the missing entries, and sends a snapshot: ${sent} so far.`);
  }
  if (isLive && report?.raft.restoring) return h("p", "remark info", "It is installing a snapshot.");
  if (!conflict) return null;
  const entries = counted(conflict.to - conflict.from + 1, "uncommitted entry", "uncommitted entries");
  return h("p", "remark critical", `The leader will overwrite ${entries}, from index ${count(conflict.from)}.`);
}

export function legend() {
  /** @param {string} kind */
  const box = (kind) => svg("g", `cell term-1 ${kind}`, svg("rect", { x: 1, y: 1, width: 14, height: 14, rx: 3 }));
  /** @type {[SVGElement, string][]} */
  const items = [
    [box("committed"), "Committed"],
    [box("uncommitted"), "Uncommitted"],
    [box("conflict"), "Conflicting"],
    [box("repaired"), "Repaired"],
    [box("compacted"), "In a snapshot"],
    [svg("path", { class: "configuration", d: "M3,3h10v10z" }), "Config"],
    [marker("commit", 8, 8, "The last entry that the member knows to be committed"), "commitIndex"],
    [marker("applied", 8, 8, "The last entry that the member has applied"), "lastApplied"],
    [marker("match", 8, 8, "The last entry that the leader knows to be replicated there"), "matchIndex"],
    [marker("next", 8, 8, "The next entry that the leader will send"), "nextIndex"],
  ];
  const entries = items.map(([shape, text]) => h("li", null, svg("svg", { width: 16, height: 16 }, shape), text));
  return h("ul", { class: "legend", "aria-label": "Legend" }, entries);
}
