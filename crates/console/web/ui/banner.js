// The banner above every page when the server is lost, the cluster has no quorum, or its witness needs attention.

import { Code } from "../core/api.js";
import { h } from "../core/dom.js";
import { clock, sentence } from "../core/format.js";
import { monitor, nameOf } from "../core/monitor.js";
import { session } from "../core/session.js";
import { notice, withCode } from "./widgets.js";

/** An ordinary election is over by then. A banner for it would only make the page jump. */
const ELECTION_MS = 2000;

export function banner() {
  const { quorumLost, error, updated } = monitor;
  if (error) {
    const gateway = error.code === Code.NO_CONNECTION ? `quorate ${session.gateway}` : "any member";
    const server = session.gateway ? gateway : session.member;
    const title = error.unanswered ? `No response from ${server}. ` : "The cluster's state is not available. ";
    const links = session.gateway ? [] : otherConsoles();
    return notice(
      "critical",
      h("strong", null, title),
      `${sentence(error.message)} This page shows the state at ${clock(updated)}, and the console keeps trying.`,
      links.length > 0 && h("p", "links", "Open the console of another member:", links),
    );
  }
  const [witness] = monitor.witnessProblems;
  if (quorumLost !== null && updated - quorumLost >= ELECTION_MS && witness?.severity !== "critical") {
    const consequence = "Writes fail until a majority has elected a leader. What you read may be out of date.";
    return notice("critical", h("strong", null, "No quorum. "), consequence);
  }
  if (!witness) return null;
  const tone = witness.severity === "critical" ? "critical" : "warning";
  return notice(tone, h("strong", null, `${witness.message} `), withCode(witness.fix ?? ""));
}

function otherConsoles() {
  const others = monitor.cluster?.members.filter(({ id }) => id !== monitor.cluster?.responder) ?? [];
  return others.flatMap((member) => {
    const base = member.client_urls.find((url) => /^https?:\/\//.test(url) && URL.canParse(url));
    return base ? h("a", { href: new URL(`/ui/${location.hash}`, base).href }, nameOf(member)) : [];
  });
}
