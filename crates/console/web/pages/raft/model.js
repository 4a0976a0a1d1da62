// Combines the members' reports into one picture of the Raft state, and finds entries that conflict with the leader's
// log. The reports are not simultaneous, so a follower can appear to be slightly ahead of its leader.

import { capitalized } from "../../core/format.js";
import { nameOf } from "../../core/monitor.js";
import { absence } from "../cluster/members.js";
/** @import { Cluster, Demo, Follower, Id, MemberReport, Raft } from "../../api.js" */
/** @typedef {{ from: number, to: number }} Span entries, including both ends */
/**
 * @typedef {object} Peer
 * @property {Id} id
 * @property {string} name
 * @property {MemberReport | null} report its latest report, however old
 * @property {boolean} isLive whether that report is current
 * @property {string | null} trouble such as "Down" or "Isolated"
 * @property {Follower | null} progress what the leader knows about it
 * @property {Span | null} conflict the entries that the leader will overwrite
 * @property {Span | null} repaired the entries that the leader has just overwritten
 */
/** @typedef {Span & { id: Id, name: string, time: number, term: number, leader: string }} Repair */
/** @typedef {{ peers: Peer[], leader: MemberReport | null, repairs: Repair[] }} Picture */

const TERM_COLOURS = 6;
/** How long the entries of a repair stay in view. */
const REPAIR_MS = 20_000;
const MAX_REPAIRS = 3;

/** @param {number} term */
export const termClass = (term) => `term-${term % TERM_COLOURS}`;

/**
 * The term of an entry, or null if the member does not have it or has not reported it.
 * @param {Raft} raft
 * @param {number} index
 */
export function termAt(raft, index) {
  if (index < raft.first_index || index > raft.last_index) return null;
  return raft.terms.findLast((run) => run.first_index <= index)?.term ?? null;
}

/**
 * The entries of a log that conflict with the leader's. By the Log Matching Property they are a suffix. It can begin
 * only after the commit index, where a term begins in either log, or where the leader's log ends.
 * @param {Raft} raft
 * @param {Raft} leader
 * @returns {Span | null}
 */
export function conflictOf(raft, leader) {
  const starts = [...raft.terms, ...leader.terms].map((run) => run.first_index);
  const conflicting = [raft.commit + 1, leader.last_index + 1, ...starts].filter((index) => {
    const term = termAt(raft, index);
    if (term === null || index <= raft.commit || term > leader.term) return false;
    return index > leader.last_index ? term < leader.term : (termAt(leader, index) ?? term) !== term;
  });
  return conflicting.length > 0 ? { from: Math.min(...conflicting), to: raft.last_index } : null;
}

/** Returns a function that draws conclusions from each poll, and remembers what later polls need. */
export function observer() {
  /** @type {Peer[]} */
  let before = [];
  /** @type {Repair[]} */
  let repairs = [];
  /**
   * Each member's conflict when a leader was last known, with the term of its first entry.
   * @type {Map<Id, Span & { term: number } | null>}
   */
  const conflicts = new Map();

  /**
   * @param {Cluster} cluster
   * @param {Demo | null} demo its reports come from each process directly, also from an isolated one
   * @returns {Picture}
   */
  return function observe(cluster, demo) {
    /** @type {Peer[]} */
    const peers = cluster.members.map((member) => {
      const process = demo?.members.find(({ name }) => name === member.name);
      const current = process ? process.report : member.report;
      const isDisturbed = process && process.state !== "running";
      const trouble = isDisturbed ? capitalized(process.state) : current ? null : absence(member) || "No response";
      const report = current ?? before.find(({ id }) => id === member.id)?.report ?? null;
      const rest = { progress: null, conflict: null, repaired: null };
      return { id: member.id, name: nameOf(member), report, isLive: current !== null, trouble, ...rest };
    });
    const leaders = peers.flatMap(({ report, isLive }) => (isLive && report?.raft.role === "leader" ? report : []));
    const leader = leaders.sort((a, b) => b.raft.term - a.raft.term)[0] ?? null;

    for (const peer of peers) {
      const raft = peer.report?.raft;
      peer.progress = leader?.raft.followers.find(({ id }) => id === peer.id) ?? null;
      if (raft && leader) {
        const was = conflicts.get(peer.id);
        if (was && termAt(raft, was.from) !== was.term) {
          const repair = { ...was, id: peer.id, name: peer.name, time: Date.now(), leader: leader.name };
          repairs = [repair, ...repairs].slice(0, MAX_REPAIRS);
        }
        peer.conflict = conflictOf(raft, leader.raft);
        conflicts.set(peer.id, peer.conflict && { ...peer.conflict, term: termAt(raft, peer.conflict.from) ?? 0 });
      }
      peer.repaired = repairs.find(({ id, time }) => id === peer.id && Date.now() - time < REPAIR_MS) ?? null;
    }
    before = peers;
    return { peers, leader, repairs };
  };
}
