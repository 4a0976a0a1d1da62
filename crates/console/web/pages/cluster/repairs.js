// Each member's repair and scrub as they happen, the latest repairs, and a scrub on request.

import { ApiError, attempt, call } from "../../core/api.js";
import { h, patch } from "../../core/dom.js";
import { capitalized, counted, duration, latency, sentence, size } from "../../core/format.js";
import { recordRepairs } from "../../core/monitor.js";
import { session } from "../../core/session.js";
import { live } from "../../ui/states.js";
import { time, unknown } from "../../ui/text.js";
import { badge, bar, button, card, notice, table, withCode } from "../../ui/widgets.js";
/** @import { MemberRepairs, Repair, Repairs, RepairState, Scrub, Scrubbed } from "../../api.js" */
/** @import { Tone } from "../../ui/widgets.js" */

const MAX_SHOWN = 20;

/** @type {Record<RepairState, Tone>} */
const TONES = {
  healthy: "ok",
  damaged: "critical",
  waiting: "warning",
  blocked: "critical",
  rebuilding: "warning",
  verifying: "info",
  other: "warning",
};

/** @param {AbortSignal} signal */
export function repairsCard(signal) {
  const [body, result] = [h("div"), h("div", { role: "status" })];
  const scrubButton = button("Scrub now", scrub, { class: "small" });
  const view = live(body, signal, {
    load: (options) => call("repairs", {}, options),
    onLoad: recordRepairs,
    render: (repairs) => [
      historyProblems(repairs.members).map(({ tone, text, fix }) => notice(tone, text, " ", withCode(fix))),
      memberTable(repairs),
      repairList(repairs.members),
    ],
    interval: ({ members }) => (session.gateway === "demo" || members.some(isBusy) ? 500 : 3000),
  });

  async function scrub() {
    scrubButton.disabled = true;
    patch(result, null);
    const scrubbed = await attempt(call("scrub", {}, { signal, onProgress: view.refresh }));
    scrubButton.disabled = false;
    if (signal.aborted) return;
    patch(result, scrubbed instanceof ApiError ? notice("critical", sentence(scrubbed.message)) : verdict(scrubbed));
    view.refresh();
  }
  return card("Repairs", [result, body], scrubButton);
}

/** @param {MemberRepairs} member one that is not healthy */
export function repairSummary({ name, state }) {
  if (state === "damaged") return `${name} is damaged.`;
  if (state === "blocked") return `The repair of ${name} is blocked.`;
  return state === "waiting" ? `${name} is waiting to be repaired.` : `${name} is being repaired.`;
}

/**
 * Conflicting histories and kept data, each with its remedy.
 * @param {MemberRepairs[]} members
 * @returns {{ tone: Tone, text: string, fix: string }[]}
 */
export function historyProblems(members) {
  /** @type {Map<string, { tone: Tone, text: string, fix: string }>} */
  const problems = new Map();
  /** @type {(tone: Tone, text: string, fix: string) => void} Several members report the same conflict. */
  const add = (tone, text, fix) => void problems.set(text, { tone, text, fix });
  for (const { member, name, kind } of members.flatMap(({ conflicts }) => conflicts)) {
    const who = name || member;
    if (kind === "unrelated") {
      add("critical", `A process of another cluster answers at the address of ${who}.`, "Check DNS and its volume.");
    } else {
      const fix = "Stop it, and inspect its data directory with `quorate diff`.";
      add("critical", `${who} has committed entries that the cluster lacks.`, fix);
    }
  }
  for (const { name, kept } of members) {
    for (const { path, bytes } of kept) {
      const fix = "It may have writes that the cluster lacks. Inspect it with `quorate diff` before you delete it.";
      add("warning", `${name} keeps ${size(bytes)} of displaced data in ${path}.`, fix);
    }
  }
  return [...problems.values()];
}

/** @param {MemberRepairs} member */
const isBusy = ({ state, scrub }) => state !== "healthy" || scrub.running;

/** @param {Repairs} repairs */
function memberTable({ members, missing }) {
  const rows = [
    ...members.map(({ name, state, detail, scrub }) => ({
      name,
      state: badge(TONES[state] ?? "warning", capitalized(state)),
      detail,
      scrub: scrubCell(scrub),
    })),
    ...missing.map(({ member, error }) => ({
      name: member,
      state: badge("neutral", "No report"),
      detail: error,
      scrub: unknown(),
    })),
  ].sort((a, b) => a.name.localeCompare(b.name));
  return table(
    [
      { title: "Member", class: "name", cell: ({ name }) => h("strong", null, name) },
      { title: "State", cell: ({ state, detail }) => [state, " ", detail && h("span", "muted", withCode(detail))] },
      { title: "Scrub", class: "scrub", cell: ({ scrub }) => scrub },
    ],
    rows,
    ({ name }) => ({ "data-key": name }),
  );
}

/** @param {Scrub} scrub */
function scrubCell({ running, done_bytes: done, total_bytes: total, last_completed, interval_ms, overdue }) {
  if (running) return h("div", "scrubbing", h("span", null, `Verified ${size(done)}`), bar(done / total));
  const schedule = interval_ms === null ? "only on request" : `every ${duration(interval_ms / 1000)}`;
  return [
    overdue && [badge("warning", "Overdue"), " "],
    last_completed === null ? "None yet" : ["Ended ", time(last_completed)],
    h("span", "muted", ` · ${schedule}`),
  ];
}

/** @param {MemberRepairs[]} members */
function repairList(members) {
  const repairs = members.flatMap(({ name, repairs }) => repairs.map((repair) => ({ name, ...repair })));
  const latest = repairs.sort((a, b) => b.started - a.started).slice(0, MAX_SHOWN);
  return latest.length > 0 && h("ul", { class: "feed scrolling repair-list", tabindex: 0 }, latest.map(repairItem));
}

/** @param {Repair & { name: string }} repair */
function repairItem({ name, kind, cause, started, finished }) {
  const what = kind === "other" ? "data" : kind;
  const [doing, done] =
    kind === "identity"
      ? ["rejoining with a new ID", "rejoined with a new ID"]
      : [`repairing its ${what}`, `repaired its ${what}`];
  const [label, headline] =
    finished === null
      ? [badge("warning", "In progress"), `${name} is ${doing}`]
      : [badge("ok", "Repaired"), `${name} ${done} in ${latency(Math.max(finished - started, 0))}`];
  const text = h("div", null, h("p", null, headline), h("small", null, time(started), " · ", withCode(cause)));
  return h("li", { "data-key": `${name} ${kind} ${started}` }, h("span", "label", label), text);
}

/** @param {Scrubbed} scrubbed */
function verdict({ members, missing, comparison }) {
  const bytes = members.reduce((sum, member) => sum + member.bytes, 0);
  const problems = [
    ...members.flatMap(({ name, damage }) => damage.map((what) => `${name}: ${what}`)),
    ...comparison.different.map((name) => `${name} has different keys`),
    ...missing.map(({ member, error }) => `${member} was not scrubbed: ${error}`),
    ...comparison.missing.map(({ member, error }) => `${member} was not compared: ${error}`),
  ];
  const summary = ["The scrub at ", time(Date.now()), ` verified ${size(bytes)} on ${counted(members.length, "member")}. `];
  if (problems.length === 0) return notice("ok", summary, "It found no damage, and the keys are equal.");
  const lines = problems.map((problem) => h("p", null, sentence(problem)));
  return notice("warning", summary, lines);
}
