// Compares two lists of lines by their longest common subsequence.

/** @typedef {{ kind: "same" | "removed" | "added", line: string }} DiffLine */

/** If the table of subsequence lengths would be larger, the whole changed part counts as replaced. */
const MAX_CELLS = 2_000_000;

/**
 * @param {string[]} before
 * @param {string[]} after
 * @returns {DiffLine[]}
 */
export function diff(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  return [
    ...tagged("same", before.slice(0, head)),
    ...align(before.slice(head, before.length - tail), after.slice(head, after.length - tail)),
    ...tagged("same", before.slice(before.length - tail)),
  ];
}

/**
 * @param {DiffLine["kind"]} kind
 * @param {string[]} lines
 */
const tagged = (kind, lines) => lines.map((line) => ({ kind, line }));

/**
 * @param {string[]} before
 * @param {string[]} after
 */
function align(before, after) {
  /** @type {DiffLine[]} */
  const lines = [];
  const width = after.length + 1;
  let [i, j] = [0, 0];
  if ((before.length + 1) * width <= MAX_CELLS) {
    // The length of the longest common subsequence of `before[row..]` and `after[column..]`.
    const common = new Uint16Array((before.length + 1) * width);
    for (let row = before.length - 1; row >= 0; row--) {
      for (let column = after.length - 1; column >= 0; column--) {
        const cell = row * width + column;
        const isSame = before[row] === after[column];
        common[cell] = isSame ? common[cell + width + 1] + 1 : Math.max(common[cell + width], common[cell + 1]);
      }
    }
    while (i < before.length && j < after.length) {
      if (before[i] === after[j]) {
        lines.push({ kind: "same", line: before[i++] });
        j++;
      } else if (common[(i + 1) * width + j] >= common[i * width + j + 1]) {
        lines.push({ kind: "removed", line: before[i++] });
      } else {
        lines.push({ kind: "added", line: after[j++] });
      }
    }
  }
  return [...lines, ...tagged("removed", before.slice(i)), ...tagged("added", after.slice(j))];
}
