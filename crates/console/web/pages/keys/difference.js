// Shows the difference between two values: by lines for text and JSON, and by rows of a hex dump otherwise.

import { isText } from "../../core/bytes.js";
import { diff } from "../../core/diff.js";
import { h } from "../../core/dom.js";
import { counted } from "../../core/format.js";
import { formatJson } from "../../core/json.js";
import { visible } from "../../ui/text.js";
import { hexDump } from "./value.js";
/** @import { Bytes } from "../../core/bytes.js" */

/** The unchanged lines that are shown around a change. */
const CONTEXT = 3;
const MAX_LINES = 500;
/** A long line is compared in pieces of whole characters, so that a difference near its end is shown too. */
const PIECE = /[^]{1,512}[\x80-\xbf]{0,3}/g;
/** Ends every piece of a line but the last. No line contains it. */
const CONTINUED = "\n";
const SIGNS = { same: " ", removed: "−", added: "+" };

/**
 * Null stands for a key that does not exist.
 * @param {Bytes | null} before
 * @param {Bytes | null} after
 */
export function difference(before, after) {
  if (before === after) return h("p", "value muted", "The value is the same.");
  const [oldLines, newLines] = toLines([before, after]);
  const lines = diff(oldLines, newLines);
  const rows = [];
  let [hidden, index] = [0, 0];
  for (; index < lines.length && rows.length < MAX_LINES; index++) {
    const { kind, line } = lines[index];
    if (lines.slice(Math.max(index - CONTEXT, 0), index + CONTEXT + 1).every((near) => near.kind === "same")) {
      hidden++;
      continue;
    }
    if (hidden > 0) rows.push(h("div", "omitted", counted(hidden, "unchanged line")));
    hidden = 0;
    const text = line.endsWith(CONTINUED)
      ? [visible(line.slice(0, -1), "\t"), h("span", "escape", "…")]
      : visible(line, "\t");
    rows.push(h("div", kind, h("span", "sign", SIGNS[kind]), h("span", null, text)));
  }
  if (index < lines.length) rows.push(h("div", "omitted", `${counted(lines.length - index, "more line")} not shown`));
  else if (hidden > 0) rows.push(h("div", "omitted", counted(hidden, "unchanged line")));
  return h("div", { class: "diff", tabindex: 0, role: "group", "aria-label": "Difference" }, rows);
}

/** @param {(Bytes | null)[]} values */
function toLines(values) {
  if (!values.every((value) => isText(value ?? ""))) return values.map((value) => hexDump(value ?? ""));
  const indented = values.map((value) => value && formatJson(value)?.reduce((text, { bytes }) => text + bytes, ""));
  // Indenting would hide a change of white space alone.
  const isJson = !indented.includes(undefined) && indented[0] !== indented[1];
  return (isJson ? indented : values).map((value) => value?.split("\n").flatMap(pieces) ?? []);
}

/** @param {Bytes} line */
function pieces(line) {
  return (line.match(PIECE) ?? [""]).map((piece, index, all) => (index < all.length - 1 ? piece + CONTINUED : piece));
}
