// Line icons on a grid of 16 by 16.

import { svg } from "../core/dom.js";

const RING = "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5z";
const PATHS = {
  overview: "M2 2h5v6H2zM9.5 2H14v3H9.5zM9.5 7.5H14V14H9.5zM2 10.5h5V14H2z",
  raft: "M2 2.5h12v4H2zM6 2.5v4M10 2.5v4M2 9.5h8v4H2zM6 9.5v4",
  keys: "M5 8a3 3 0 1 0 0 6 3 3 0 0 0 0-6zM7.2 8.8 13.5 2.5M11.5 4.5l2 2M9.5 6.5 11 8",
  services: "M8 1.75l5.5 3v6.5l-5.5 3-5.5-3v-6.5zM2.5 4.75l5.5 3 5.5-3M8 7.75v6.5",
  activity: "M1.5 8h3l2-5 3 10 2-5h3",
  backups: "M2 2.5h12v3H2zM3 5.5v8h10v-8M6.5 8.5h3",
  users: "M8 2a2.75 2.75 0 1 0 0 5.5A2.75 2.75 0 0 0 8 2zM2.5 14c.5-2.7 2.6-4 5.5-4s5 1.3 5.5 4",
  folder: "M1.75 3h4.5l1.5 2h6.5v8H1.75z",
  file: "M3.5 1.75h6l3 3v9.5h-9zM9.25 2v3h3",
  search: "M7 2.25a4.75 4.75 0 1 0 0 9.5 4.75 4.75 0 0 0 0-9.5zM10.5 10.5 14 14",
  lock: "M3 7h10v7H3zM5.25 7V4.75a2.75 2.75 0 0 1 5.5 0V7",
  clock: `${RING}M8 4.5V8l2.5 1.5`,
  ok: `${RING}M5.25 8.25l2 2 3.5-4`,
  info: `${RING}M8 7.5V11M8 5v.1`,
  help: `${RING}M6.2 6.3A1.85 1.85 0 1 1 8 8.3V9M8 11.2v.1`,
  warning: "M8 2 14.5 13.5h-13zM8 6.5v3M8 11.5v.1",
  critical: `${RING}M8 4.75V8.5M8 11v.1`,
  plus: "M8 3v10M3 8h10",
  close: "M4 4l8 8M12 4l-8 8",
  undo: "M5.5 3 2.5 6l3 3M2.5 6H10a3.5 3.5 0 0 1 0 7H7",
  refresh: "M13.5 8a5.5 5.5 0 1 1-1.8-4.1L13.5 5.5M13.5 2v3.5H10",
  play: "M4.5 3v10l8-5z",
  pause: "M5.5 3v10M10.5 3v10",
  theme: "M13.5 9.5A6 6 0 1 1 6.5 2.25a5 5 0 0 0 7 7.25z",
  logout: "M6.5 2.5h-4v11h4M10.5 5l3 3-3 3M13.5 8h-7",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": true }, svg("path", { d: PATHS[name] }));
}
