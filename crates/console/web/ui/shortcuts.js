// Keyboard shortcuts. A page offers one by putting `data-shortcut` on a control, and rows with `data-row`.

import { h } from "../core/dom.js";
import { href } from "../core/route.js";
import { openDialog } from "./dialog.js";
/** @import { Section } from "./shell.js" */

const SHORTCUTS = [
  ["/", "Search keys or services"],
  ["j", "Next row"],
  ["k", "Previous row"],
  ["u", "Up one folder"],
  ["n", "New key"],
  ["e", "Edit the key"],
  ["f", "Freeze the Raft page"],
  ["t", "Change the theme"],
  ["?", "Show this list"],
];

/** @param {Section[]} sections */
export function showShortcuts(sections) {
  const rows = [...sections.map(({ shortcut, title }) => [`g ${shortcut}`, `Go to ${title}`]), ...SHORTCUTS];
  const items = rows.map(([keys, action]) => {
    const caps = keys.split(" ").map((key) => h("kbd", null, key));
    return h("div", null, h("dt", null, action), h("dd", null, caps));
  });
  openDialog({ title: "Keyboard shortcuts", body: h("dl", "shortcuts", items) });
}

/**
 * @param {Section[]} sections
 * @param {AbortSignal} signal
 */
export function installShortcuts(sections, signal) {
  let afterG = false;
  /** @param {KeyboardEvent} event */
  function onKey(event) {
    const isTyping = event.target instanceof Element && event.target.matches("input, textarea");
    if (isTyping || event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog")) return;
    const section = afterG && sections.find(({ shortcut }) => shortcut === event.key);
    const control = document.querySelector(`[data-shortcut="${CSS.escape(event.key)}"]`);
    afterG = event.key === "g";
    if (section) location.hash = href(section.name);
    else if (event.key === "?") showShortcuts(sections);
    else if (event.key === "j" || event.key === "k") moveRow(event.key === "j" ? 1 : -1);
    else if (control instanceof HTMLInputElement) control.focus();
    else if (control instanceof HTMLElement) control.click();
    else return;
    event.preventDefault();
  }
  document.addEventListener("keydown", onKey, { signal });
}

/** @param {number} step */
function moveRow(step) {
  const rows = Array.from(document.querySelectorAll("[data-row]"));
  const row = rows[Math.max(rows.findIndex((other) => other === document.activeElement) + step, 0)];
  if (row instanceof HTMLElement) row.focus();
}
