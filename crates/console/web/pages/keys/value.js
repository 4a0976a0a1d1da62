// Shows a value as text, as indented JSON or as a hex dump.

import { hexByte, isText } from "../../core/bytes.js";
import { h } from "../../core/dom.js";
import { size } from "../../core/format.js";
import { formatJson } from "../../core/json.js";
import { visible } from "../../ui/text.js";
/** @import { Bytes } from "../../core/bytes.js" */
/** @typedef {"Decoded" | "Text" | "JSON" | "Hex"} Format */

/** Only the start of a larger value is shown, so that live updates stay cheap. */
const MAX_TEXT_BYTES = 64 * 1024;
const MAX_BINARY_BYTES = 8 * 1024;

/**
 * @param {Bytes} value
 * @param {boolean} isDecoded
 * @returns {{ all: Format[], best: Format }}
 */
export function formatsOf(value, isDecoded) {
  if (isDecoded) return { all: ["Decoded", "Text", "Hex"], best: "Decoded" };
  if (value.length <= MAX_TEXT_BYTES && formatJson(value)) return { all: ["Text", "JSON", "Hex"], best: "JSON" };
  return { all: ["Text", "Hex"], best: isText(value) ? "Text" : "Hex" };
}

/**
 * @param {Bytes} value
 * @param {Format} format
 */
export function valueView(value, format) {
  if (value === "") return h("p", "value muted", "The value is empty.");
  const shown = value.slice(0, format !== "Hex" && isText(value) ? MAX_TEXT_BYTES : MAX_BINARY_BYTES);
  const tokens = format === "JSON" || (format === "Decoded" && shown === value) ? formatJson(value) : null;
  const content =
    tokens?.map(({ kind, bytes }) =>
      kind === "layout" ? new Text(bytes) : h("span", `json-${kind}`, visible(bytes)),
    ) ?? (format === "Hex" ? new Text(hexDump(shown).join("\n")) : visible(shown, "\n\t"));
  return [
    h("pre", { class: format === "Hex" ? "value dump" : "value", tabindex: 0, "aria-label": "Value" }, content),
    shown.length < value.length &&
      h("small", null, `This is the first ${size(shown.length)}. Download the value to see all.`),
  ];
}

/**
 * Lines with an offset, 16 bytes, and those bytes as ASCII.
 * @param {Bytes} bytes
 */
export function hexDump(bytes) {
  return (bytes.match(/[^]{1,16}/g) ?? []).map((line, row) => {
    const offset = (16 * row).toString(16).padStart(4, "0");
    return `${offset}  ${Array.from(line, hexByte).join(" ").padEnd(47)}  ${line.replace(/[^ -~]/g, ".")}`;
  });
}
