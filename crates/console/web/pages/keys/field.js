// The editor's field for a value. A text field cannot hold every value: it drops carriage returns and replaces invalid
// UTF-8. So a value is edited as text only if it comes back unchanged, and otherwise as hex.

import { fromArray, fromText, HIDDEN, isText, parseHex, toHex, toText } from "../../core/bytes.js";
import { h, patch } from "../../core/dom.js";
import { size } from "../../core/format.js";
import { button, segmented } from "../../ui/widgets.js";
/** @import { Bytes } from "../../core/bytes.js" */
/** @typedef {{ element: HTMLElement, area: HTMLTextAreaElement, read: () => Bytes | null }} ValueField */

export const BAD_HEX = "The value must be pairs of hexadecimal digits.";

/** A browser freezes for minutes on a text field with a megabyte in short lines. */
const [MAX_CHARACTERS, MAX_LINES] = [256 * 1024, 4096];
const MAX_FILE_BYTES = 16 << 20;

/**
 * The line end with which a value can be edited as text, if there is one.
 * @param {Bytes} value
 */
function lineEndOf(value) {
  if (!isText(value)) return null;
  if (!value.includes("\r")) return "\n";
  return /[\r\n]/.test(value.replaceAll("\r\n", "")) ? null : "\r\n";
}

/**
 * @param {Bytes} initial
 * @param {boolean} autofocus
 * @returns {ValueField}
 */
export function valueField(initial, autofocus) {
  const area = h("textarea", {
    rows: 12,
    spellcheck: "false",
    autocapitalize: "off",
    "aria-label": "Value",
    autofocus,
  });
  const picker = h("input", { type: "file", hidden: true, onchange: loadFile });
  const [formats, hint] = [h("div"), h("small")];
  /**
   * Null while the field holds hex.
   * @type {string | null}
   */
  let lineEnd = null;
  /**
   * The value while it is too large for the field.
   * @type {Bytes | null}
   */
  let oversized = null;

  /** Null if the field holds invalid hex. */
  function read() {
    return oversized ?? (lineEnd === null ? parseHex(area.value) : fromText(area.value).replaceAll("\n", lineEnd));
  }

  /** @param {"Text" | "Hex"} format */
  function show(format, value = read()) {
    if (value === null) return patch(hint, BAD_HEX);
    lineEnd = format === "Text" ? lineEndOf(value) : null;
    // Hex is longer than the value, so the start of a large value shows that it does not fit.
    const text = lineEnd === null ? toHex(value.slice(0, MAX_CHARACTERS)) : (toText(value) ?? "");
    oversized = text.length > MAX_CHARACTERS || text.split("\n").length > MAX_LINES ? value : null;
    area.hidden = oversized !== null;
    area.value = area.hidden ? "" : text;
    area.dispatchEvent(new Event("input"));
    patch(formats, segmented("Format", ["Text", "Hex"], lineEnd === null ? "Hex" : "Text", show));
    if (area.hidden)
      return patch(
        hint,
        `The value (${size(value.length)}) is too large to edit here. You can save it as it is, or load a file.`,
      );
    patch(
      hint,
      format === "Text" && lineEnd === null && "These bytes cannot be edited as text without changing them.",
      lineEnd === "\r\n" && "Lines end with CR LF. ",
      area.value.replace(/[\n\t]/g, "").search(HIDDEN) >= 0 && "The text has invisible characters.",
    );
  }

  async function loadFile() {
    const file = picker.files?.[0];
    picker.value = "";
    if (!file) return;
    if (file.size > MAX_FILE_BYTES) return patch(hint, `The file is larger than ${size(MAX_FILE_BYTES)}.`);
    const content = await file.arrayBuffer().catch(() => null);
    if (content) show("Text", fromArray(new Uint8Array(content)));
    else patch(hint, "The file cannot be read.");
  }

  show("Text", initial);
  const toolbar = h(
    "div",
    "toolbar",
    formats,
    button("Load a file…", () => picker.click(), { class: "small" }),
    picker,
  );
  return { element: h("div", "editor", toolbar, area, hint), area, read };
}
