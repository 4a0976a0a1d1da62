// Chooses the log entries to draw. Logs grow by many entries each second, so their ends alone would soon lose an
// election or a conflict from view. The entries around each point of interest get a column each, and the stretches
// between them are folded into one column.

/** @import { Picture, Span } from "./model.js" */

/** The width of a folded column, in columns of one entry. */
export const FOLD_WIDTH = 2;
/** Older terms are not worth columns of their own. */
const RECENT_TERMS = 4;

/**
 * @param {Picture} picture
 * @param {number} capacity the width that is available, in columns of one entry
 * @returns {Span[]}
 */
export function chooseColumns({ peers }, capacity) {
  const logs = peers.flatMap(({ report }) => report?.raft ?? []);
  const last = Math.max(1, ...logs.map((raft) => raft.last_index)) + 1;
  const starts = [...new Set(logs.flatMap((raft) => raft.terms.map((run) => run.first_index)))].sort((a, b) => b - a);
  /** @param {Span | null} span */
  const edge = (span) => (span ? [span.from, span.from - 1] : []);
  // The most important first.
  const points = [
    last - 1,
    last,
    ...logs.map((raft) => raft.last_index),
    ...peers.flatMap(({ conflict }) => edge(conflict)),
    ...logs.map((raft) => raft.commit),
    ...peers.flatMap(({ repaired }) => (repaired ? [...edge(repaired), repaired.to] : [])),
    ...peers.flatMap(({ progress }) => (progress ? [progress.match_index, progress.next_index] : [])),
    ...logs.map((raft) => raft.applied),
    ...logs.flatMap((raft) => (raft.outgoing_voters.length > 0 ? raft.config_index : [])),
    ...starts.slice(0, RECENT_TERMS).flatMap((index) => [index, index - 1]),
  ].filter((index) => index >= 1 && index <= last);

  /** @type {Set<number>} */
  const chosen = new Set();
  /** @param {number} index */
  function add(index) {
    if (index < 1 || index > last || chosen.has(index)) return;
    chosen.add(index);
    if (widthOf(toColumns(chosen)) > capacity) chosen.delete(index);
  }
  points.forEach(add);
  // The remaining width goes to their neighbours, and twice as much of it to the end of the logs.
  const centres = [...chosen];
  for (let distance = 1; distance < capacity; distance++) {
    [last - 2 * distance, last - 2 * distance - 1].forEach(add);
    centres.flatMap((index) => [index + distance, index - distance]).forEach(add);
  }
  return toColumns(chosen);
}

/** @param {Span[]} columns */
export const widthOf = (columns) => columns.reduce((sum, { from, to }) => sum + (from === to ? 1 : FOLD_WIDTH), 0);

/** @param {Set<number>} chosen */
function toColumns(chosen) {
  /** @type {Span[]} */
  const columns = [];
  let next = 1;
  for (const index of [...chosen].sort((a, b) => a - b)) {
    if (index - next > FOLD_WIDTH) columns.push({ from: next, to: index - 1 });
    else for (; next < index; next++) columns.push({ from: next, to: next });
    columns.push({ from: index, to: index });
    next = index + 1;
  }
  return columns;
}
