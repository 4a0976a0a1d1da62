// Draws the members in a ring, with their terms, connections and votes, and lists the configuration.

import { h, svg } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { nameById } from "../../core/monitor.js";
import { roleName } from "../cluster/members.js";
import { termClass } from "./model.js";
/** @import { Id, Raft } from "../../api.js" */
/** @import { Child } from "../../core/dom.js" */
/** @import { Peer, Picture } from "./model.js" */
/** @typedef {{ peer: Peer, raft: Raft | null, x: number, y: number }} Place `raft` is null unless it is current */

const NODE_RADIUS = 23;
const MAX_NAME = 14;

/** @param {Picture} picture */
export function topology({ peers, leader }) {
  const radius = peers.length === 1 ? 0 : Math.max(84, 24 * peers.length);
  const places = peers.map((peer, position) => {
    const angle = (2 * Math.PI * position) / peers.length;
    const raft = peer.isLive && peer.report ? peer.report.raft : null;
    return { peer, raft, x: 1.25 * radius * Math.sin(angle), y: -radius * Math.cos(angle) };
  });
  const links = places.flatMap((a, position) => places.slice(position + 1).map((b) => link(a, b, leader?.id)));
  const [top, bottom] = [-radius - 64, Math.max(...places.map(({ y }) => y)) + 64];
  const halfWidth = Math.max(1.25 * radius + 75, 180);
  const viewBox = `${-halfWidth} ${top} ${2 * halfWidth} ${bottom - top}`;
  return svg(
    "svg",
    { class: "topology", viewBox, role: "img", "aria-label": "The members' connections" },
    links,
    places.map(node),
  );
}

/**
 * @param {Place} a
 * @param {Place} b
 * @param {Id | undefined} leader
 */
function link(a, b, leader) {
  const [from, to] = b.peer.id === leader ? [b, a] : [a, b];
  const views = [reaches(from.raft, to.peer.id), reaches(to.raft, from.peer.id)];
  const isCut = [from, to].some(({ peer }) => peer.trouble === "Isolated" || peer.trouble === "Down");
  let kind = !isCut && views.includes(true) && !views.includes(false) ? "connected" : "broken";
  if (kind === "connected" && from.peer.id === leader && to.raft) {
    kind = to.peer.progress?.state === "snapshot" ? "snapshot" : "replicating";
  }
  const label = kind === "snapshot" && svg("text", { x: (a.x + b.x) / 2, y: (a.y + b.y) / 2 }, "snapshot");
  return svg("g", `link ${kind}`, svg("path", { d: `M${from.x},${from.y}L${to.x},${to.y}` }), label);
}

/**
 * Null if a member does not say. A joining member knows no others until it has the configuration.
 * @param {Raft | null} raft
 * @param {Id} other
 */
function reaches(raft, other) {
  if (!raft || ![...raft.voters, ...raft.outgoing_voters, ...raft.learners].includes(other)) return null;
  return raft.connected.includes(other);
}

/** @param {Place} place */
function node({ peer, raft, x, y }) {
  const name = peer.name.length > MAX_NAME ? `${peer.name.slice(0, MAX_NAME - 1)}…` : peer.name;
  const role = raft && peer.report ? roleName(peer.report) : peer.trouble;
  const vote = raft?.voted_for
    ? `voted for ${raft.voted_for === peer.id ? "itself" : nameById(raft.voted_for)}`
    : "no vote";
  const textY = y <= 0 ? -NODE_RADIUS - 25 : NODE_RADIUS + 20;
  return svg(
    "g",
    { class: `node ${raft ? `${raft.role} ${termClass(raft.term)}` : "absent"}`, transform: `translate(${x} ${y})` },
    svg("circle", { class: "halo", r: NODE_RADIUS + 4 }),
    svg("circle", { class: "disc", r: NODE_RADIUS }),
    raft && svg("text", { class: "caption", y: -5 }, "term"),
    svg("text", { class: "number", y: raft ? 11 : 5 }, raft ? raft.term : "?"),
    svg("text", { class: "name", y: textY }, `${name} · ${role}`),
    svg("text", { class: "vote", y: textY + 14 }, raft && vote),
  );
}

/**
 * The configuration of the leader, or else of the member that has the latest one.
 * @param {Picture} picture
 */
export function configuration({ peers, leader }) {
  const logs = peers.flatMap(({ report }) => report?.raft ?? []);
  const raft = leader?.raft ?? logs.sort((a, b) => b.config_index - a.config_index)[0];
  if (!raft) return null;
  /**
   * @param {Child} label
   * @param {Id[]} ids
   * @param {boolean} votes
   */
  function group(label, ids, votes) {
    const majority = votes && h("span", "muted", ` · majority ${Math.floor(ids.length / 2) + 1} of ${ids.length}`);
    return (
      ids.length > 0 &&
      h("div", null, h("dt", null, label), h("dd", null, ids.map(nameById).sort().join(", "), majority))
    );
  }
  /** @param {string} subscript */
  const named = (subscript) => ["C", h("sub", null, subscript)];
  const isJoint = raft.outgoing_voters.length > 0;
  const entry = `entry ${count(raft.config_index)}, ${raft.config_index <= raft.commit ? "committed" : "not yet committed"}`;
  const joint = [
    h("strong", null, "Joint consensus, ", named("old,new")),
    ": elections and commits need both majorities.",
  ];
  return h(
    "div",
    "membership",
    isJoint && h("p", "remark info", joint),
    h(
      "dl",
      null,
      group(named("old"), raft.outgoing_voters, true),
      group(isJoint ? named("new") : "Voters", raft.voters, true),
      group("Learners", raft.learners, false),
      raft.config_index > 0 && h("div", null, h("dt", null, "Since"), h("dd", null, entry)),
    ),
  );
}
