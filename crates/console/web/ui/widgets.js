// The parts from which pages are built.

import { h, svg } from "../core/dom.js";
import { icon } from "./icons.js";
/** @import { Attributes, Child } from "../core/dom.js" */
/** @import { IconName } from "./icons.js" */
/** @typedef {"neutral" | "info" | "ok" | "warning" | "critical"} Tone */
/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {string} [class] `number` aligns it to the right, and `optional` hides it where space is short
 */

/**
 * @param {string} title
 * @param {Child} description
 * @param {Child[]} actions
 */
export function pageHeader(title, description, ...actions) {
  const text = h("div", null, h("h1", null, title), h("p", "muted", description));
  return h("header", "page-header", text, h("div", "actions", actions));
}

/**
 * @param {string} title
 * @param {Child} body
 * @param {Child[]} actions
 */
export function card(title, body, ...actions) {
  const header = h("header", "card-header", h("h2", null, title), h("div", "actions", actions));
  return h("section", { class: "card", "aria-label": title }, header, body);
}

/**
 * @param {Child} label
 * @param {(event: MouseEvent) => unknown} onclick
 * @param {Exclude<Attributes, string | null>} [attributes]
 */
export function button(label, onclick, attributes = {}) {
  return h("button", { type: "button", onclick, ...attributes, class: `button ${attributes.class ?? ""}` }, label);
}

/**
 * @param {IconName} name
 * @param {string} label
 * @param {() => unknown} onclick
 */
export function iconButton(name, label, onclick) {
  return button(icon(name), onclick, { class: "quiet square", "aria-label": label, title: label });
}

/**
 * Buttons of which one is chosen.
 * @template {string} Choice
 * @param {string} label
 * @param {Choice[]} choices
 * @param {Choice} chosen
 * @param {(choice: Choice) => void} choose
 */
export function segmented(label, choices, chosen, choose) {
  const buttons = choices.map((choice) =>
    h("button", { type: "button", "aria-pressed": choice === chosen, onclick: () => choose(choice) }, choice),
  );
  return h("div", { class: "segmented", role: "group", "aria-label": label }, buttons);
}

/**
 * @param {string} label
 * @param {HTMLElement} input
 */
export const field = (label, input) => h("label", "field", h("span", null, label), input);

/** @param {Exclude<Attributes, string | null>} attributes */
export function textInput(attributes) {
  return h("input", { type: "text", autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });
}

/**
 * @param {Tone} tone
 * @param {Child} label
 */
export const badge = (tone, label) => h("span", `badge ${tone}`, label);

/** @param {Tone} tone */
export const toneIcon = (tone) => icon(tone === "neutral" ? "info" : tone);

/**
 * @param {Tone} tone
 * @param {Child[]} content
 */
export function notice(tone, ...content) {
  const role = tone === "critical" ? "alert" : null;
  return h("div", { class: `notice ${tone}`, role }, toneIcon(tone), h("div", null, content));
}

/** @param {[string, Child, Child?][]} figures each with its label, value and detail */
export function stats(figures) {
  const items = figures.map(([label, value, detail]) =>
    h("div", null, h("dt", null, label), h("dd", null, value, detail ? h("small", null, detail) : null)),
  );
  return h("dl", "stats", items);
}

/**
 * @template Row
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 * @param {(row: Row) => Attributes} [attributes]
 */
export function table(columns, rows, attributes) {
  const head = columns.map((column) => h("th", { scope: "col", class: column.class }, column.title));
  const body = rows.map((row) => {
    const cells = columns.map((column) => h("td", column.class, column.cell(row)));
    return h("tr", attributes?.(row), cells);
  });
  return h("div", "table", h("table", null, h("thead", null, h("tr", null, head)), h("tbody", null, body)));
}

/**
 * A bar that is filled to a fraction.
 * @param {number} fraction
 */
export function bar(fraction) {
  const width = `${(100 * Math.min(Math.max(fraction || 0, 0), 1)).toFixed(1)}%`;
  return svg("svg", { class: "bar", "aria-hidden": true }, svg("rect", { width, height: "100%" }));
}

/**
 * Text in which `backticks` mark commands.
 * @param {string} text
 */
export function withCode(text) {
  return text.split("`").map((part, index) => (index % 2 === 1 ? h("code", null, part) : part));
}
