// A list beside a panel for its selected row. Selecting a row must not move the list.

import { mount } from "../core/dom.js";
/** @import { Child } from "../core/dom.js" */

/**
 * Replaces the content of the panel, which has the class `side`.
 * @param {HTMLElement} side
 * @param {Child} content
 */
export function showInPanel(side, content) {
  const grid = side.parentElement;
  // A panel that is still loading would shorten the page, and the browser would scroll up.
  if (grid) {
    const { top, height } = grid.getBoundingClientRect();
    grid.style.minHeight = scrollY > 0 ? `${Math.min(height, innerHeight - top)}px` : "";
  }
  mount(side, content);
  side.scrollTop = 0;
}

/**
 * In a narrow window, the panel is above or below the list, and has to be scrolled into view.
 * @param {HTMLElement} side
 */
export function revealPanel(side) {
  const { top } = side.getBoundingClientRect();
  if (getComputedStyle(side).position !== "sticky" && (top < 0 || top > innerHeight)) side.scrollIntoView();
}
