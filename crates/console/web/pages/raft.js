// The Raft page: the members' logs, their state in the terms of the Raft paper, and the elections.

import { h, patch } from "../core/dom.js";
import { count, counted } from "../core/format.js";
import { monitor, nameById, subscribe } from "../core/monitor.js";
import { icon } from "../ui/icons.js";
import { failure, loading } from "../ui/states.js";
import { time, unknown } from "../ui/text.js";
import { button, card, pageHeader, table } from "../ui/widgets.js";
import { demoPanel } from "./cluster/demo.js";
import { eventFeed } from "./cluster/events.js";
import { legend, logs } from "./raft/logs.js";
import { observer } from "./raft/model.js";
import { configuration, topology } from "./raft/topology.js";
/** @import { Follower, Raft } from "../api.js" */
/** @import { Child } from "../core/dom.js" */
/** @import { Section } from "../ui/shell.js" */
/** @import { Peer, Picture, Repair } from "./raft/model.js" */

/** @type {Section["open"]} */
export function raftPage(_, signal) {
  const [rows, repairs, ring, figures, freezer] = [
    h("div", "logs"),
    h("ul", "feed repairs"),
    h("div"),
    h("div"),
    h("div"),
  ];
  // An empty row, from which the width of the cells is measured.
  const gauge = h("div");
  const observe = observer();
  /** @type {Picture | null} */
  let picture = null;
  let isFrozen = false;

  function draw() {
    const toggle = () => {
      isFrozen = !isFrozen;
      draw();
    };
    const label = isFrozen ? [icon("play"), "Continue"] : [icon("pause"), "Freeze"];
    patch(freezer, button(label, toggle, { class: isFrozen ? "small primary" : "small", "data-shortcut": "f" }));
    if (!picture) {
      [rows, ring, figures].forEach((body) => patch(body, monitor.error ? failure(monitor.error) : loading()));
      return;
    }
    patch(rows, logs(picture, gauge.clientWidth));
    patch(repairs, picture.repairs.map(repairItem));
    patch(ring, topology(picture), configuration(picture));
    patch(figures, stateTable(picture));
  }

  subscribe(signal, () => {
    const current = monitor.cluster && observe(monitor.cluster, monitor.demo);
    if (!isFrozen) picture = current;
    draw();
  });
  const resizes = new ResizeObserver(() => requestAnimationFrame(draw));
  resizes.observe(gauge);
  signal.addEventListener("abort", () => resizes.disconnect());

  const element = h(
    "div",
    "page",
    pageHeader("Raft", "Each cell is a log entry and shows its term. A wide cell shows how many entries it folds."),
    demoPanel(signal),
    card("Replicated log", [h("div", "log gauge", h("div"), gauge), rows, repairs, legend()], freezer),
    h(
      "div",
      "grid aside",
      card("Roles and votes", ring),
      card("Elections", eventFeed(signal, ["election", "membership", "snapshot"])),
    ),
    card("State", figures),
  );
  return { element };
}

/** @param {Repair} repair */
function repairItem({ name, from, to, term, leader, time: when }) {
  const entries = counted(to - from + 1, "uncommitted entry", "uncommitted entries");
  const text = `${name} discarded ${entries} of term ${count(term)}, from index ${count(from)}, and follows the log of ${leader}.`;
  return h(
    "li",
    "ok",
    icon("ok"),
    h("p", null, h("strong", null, "Log repaired. "), text, " ", h("span", "muted", time(when))),
  );
}

/** @param {Picture} picture */
function stateTable({ peers }) {
  /** @param {(raft: Raft) => Child} cell */
  const own = (cell) => (/** @type {Peer} */ peer) => (peer.isLive && peer.report ? cell(peer.report.raft) : unknown());
  /** @param {(progress: Follower) => Child} cell */
  const leaders = (cell) => (/** @type {Peer} */ peer) => (peer.progress ? cell(peer.progress) : unknown());
  /** @param {Raft} raft */
  const extent = ({ first_index: first, last_index: last }) =>
    last < first ? "empty" : `${count(first)} to ${count(last)}`;
  return table(
    [
      { title: "Member", cell: ({ name }) => h("strong", null, name) },
      { title: "currentTerm", class: "number", cell: own(({ term }) => count(term)) },
      { title: "votedFor", class: "number", cell: own(({ voted_for: id }) => (id === null ? "none" : nameById(id))) },
      { title: "log[]", class: "number", cell: own(extent) },
      { title: "commitIndex", class: "number", cell: own(({ commit }) => count(commit)) },
      { title: "lastApplied", class: "number", cell: own(({ applied }) => count(applied)) },
      { title: "matchIndex", class: "number", cell: leaders((progress) => count(progress.match_index)) },
      { title: "nextIndex", class: "number", cell: leaders((progress) => count(progress.next_index)) },
      { title: "Leader's mode", class: "number", cell: leaders(({ state }) => state) },
    ],
    peers,
  );
}
