// The table of members, and the transfer of leadership.

import { ApiError, attempt, call } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { count, duration, latency, size } from "../../core/format.js";
import { monitor, nameOf, refreshMonitor } from "../../core/monitor.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { showWriteFailure } from "../../ui/states.js";
import { unknown } from "../../ui/text.js";
import { badge, button, table } from "../../ui/widgets.js";
/** @import { Cluster, Member, MemberReport, Role } from "../../api.js" */
/** @import { Child } from "../../core/dom.js" */

/** @type {Record<Role, string>} */
const ROLES = { leader: "Leader", follower: "Follower", candidate: "Candidate", pre_candidate: "Pre-candidate" };
const ABSENCES = {
  reported: "",
  indirect: "Not reachable from here",
  none: "Unreachable",
};

/** @param {MemberReport} report */
export function roleName({ id, raft }) {
  // A joining member does not know yet that it is a learner.
  const isLearner = monitor.cluster?.members.some((member) => member.id === id && member.learner);
  return isLearner ? "Learner" : ROLES[raft.role];
}

/**
 * Why a member has no report.
 * @param {Member} member
 */
export const absence = (member) => ABSENCES[member.contact];

/** @param {MemberReport} report */
export function roleBadge(report) {
  const { role } = report.raft;
  return badge(role === "leader" ? "info" : role === "follower" ? "neutral" : "warning", roleName(report));
}

/** @param {Cluster} cluster */
export function membersTable(cluster) {
  /** @param {(report: MemberReport) => Child} cell */
  const reported = (cell) => (/** @type {Member} */ member) => (member.report ? cell(member.report) : unknown());
  /** @param {Member} member */
  const name = (member) => [
    h("strong", { title: `ID ${member.id}` }, nameOf(member)),
    h("small", null, member.client_urls[0]),
  ];
  /** @param {Member} member */
  const role = (member) => {
    if (member.report)
      return [roleBadge(member.report), member.report.store.alarms.map((alarm) => badge("critical", alarm))];
    return h(
      "span",
      { title: member.error },
      badge(member.contact === "none" ? "critical" : "warning", absence(member)),
    );
  };
  /** @param {Member} member */
  const action = (member) => {
    const isEligible =
      cluster.has_quorum && member.contact !== "none" && !member.learner && member.id !== cluster.leader;
    const attributes = { class: "small", "aria-label": `Make ${nameOf(member)} the leader` };
    return isEligible && button("Make leader", () => transfer(member), attributes);
  };
  return table(
    [
      { title: "Member", cell: name },
      { title: "Role", cell: role },
      { title: "Applied", class: "number optional", cell: reported(({ raft }) => count(raft.applied)) },
      { title: "Store", class: "number optional", cell: reported(({ store }) => size(store.size_bytes)) },
      {
        title: "Log sync, p99",
        class: "number optional",
        cell: reported(({ sync_p99_ms: ms }) => (ms === null ? unknown() : `≤ ${latency(ms)}`)),
      },
      {
        title: "Uptime",
        class: "number optional",
        cell: reported(({ time, started }) => duration((time - started) / 1000)),
      },
      { title: "Version", class: "number optional", cell: reported(({ version }) => version) },
      { title: "", class: "number", cell: action },
    ],
    cluster.members,
    ({ id }) => ({ "data-key": id }),
  );
}

/** @param {Member} member */
function transfer(member) {
  const name = nameOf(member);
  const [problem, submit] = [
    h("div"),
    h("button", { class: "button primary", autofocus: true }, "Transfer leadership"),
  ];
  const explanation = `The leader brings ${name} up to date and asks it to start an election. Writes wait meanwhile.`;
  const dialog = openDialog({
    title: `Make ${name} the leader`,
    body: [h("p", null, explanation), problem],
    footer: [button("Cancel", () => dialog.close()), submit],
    async onSubmit() {
      submit.disabled = true;
      const result = await attempt(call("leader/transfer", { to: member.id }));
      submit.disabled = false;
      refreshMonitor();
      if (result instanceof ApiError) {
        showWriteFailure(problem, result, "Check who leads before you try again.");
      } else {
        dialog.close();
        toast(`Leadership was transferred to ${name}.`);
      }
    },
  });
}
