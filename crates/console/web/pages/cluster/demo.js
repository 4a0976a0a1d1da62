// The controls of `quorate demo`, which act on the members' processes and files.

import { ApiError, attempt, call } from "../../core/api.js";
import { h, patch } from "../../core/dom.js";
import { capitalized, sentence } from "../../core/format.js";
import { monitor, refreshMonitor, subscribe } from "../../core/monitor.js";
import { session } from "../../core/session.js";
import { toast } from "../../ui/dialog.js";
import { icon } from "../../ui/icons.js";
import { loading } from "../../ui/states.js";
import { badge, button, card } from "../../ui/widgets.js";
/** @import { DemoAction, DemoMember } from "../../api.js" */

const TONES = { running: "ok", paused: "warning", isolated: "warning", down: "critical" };

/** @param {AbortSignal} signal */
export function demoPanel(signal) {
  if (session.gateway !== "demo") return null;
  const [body, load] = [h("div"), h("div")];
  subscribe(signal, () => {
    const { demo } = monitor;
    patch(body, demo ? h("div", "demo", demo.members.map(controls)) : loading());
    patch(load, demo && loadButton(demo.load));
  });
  return card("Demo controls", body, load);
}

/** @param {boolean} isRunning */
function loadButton(isRunning) {
  const label = isRunning ? [icon("pause"), "Stop write load"] : [icon("play"), "Start write load"];
  const toggle = () => report(call("local/demo/load", { running: !isRunning }));
  return button(label, toggle, { class: isRunning ? "small" : "small primary" });
}

/** @param {DemoMember} member */
function controls({ name, pid, state, restart_in_seconds: restartIn, damage, is_witness: isWitness }) {
  /**
   * @param {DemoAction} action
   * @param {boolean} isEnabled
   */
  const control = (action, isEnabled, label = capitalized(action)) =>
    button(label, () => report(call("local/demo/control", { member: name, action })), {
      class: action === "corrupt" || action === "wipe" ? "small danger" : "small",
      disabled: !isEnabled,
      "aria-label": `${label} ${name}`,
    });
  // The demo learns of a finished repair a moment after the member's own report does.
  const isUndetected =
    damage === "corrupted" &&
    monitor.repairs.some(
      (it) => it.name === name && it.state === "healthy" && it.repairs.every((repair) => Date.now() - (repair.finished ?? 0) > 3000),
    );
  const detail = restartIn !== null ? `, restarts in ${Math.ceil(restartIn)} s` : pid !== null && ` · pid ${pid}`;
  return h(
    "div",
    { role: "group", "aria-label": name },
    h("p", null, h("i", `dot ${TONES[state]}`), h("strong", null, name), h("span", "muted", state, detail)),
    h(
      "div",
      "actions",
      control("kill", state !== "down"),
      state === "paused" ? control("resume", true) : control("pause", state === "running"),
      !isWitness && (state === "isolated" ? control("reconnect", true) : control("isolate", state === "running")),
      control("restart", true),
    ),
    !isWitness &&
      h(
        "div",
        "actions",
        control("corrupt", damage === null),
        control("wipe", damage === null, "Wipe disk"),
        damage && badge("critical", capitalized(damage)),
      ),
    isUndetected && h("small", "muted", "The member has not found the damage yet. A read or its next scrub will."),
  );
}

/** @param {Promise<unknown>} request */
async function report(request) {
  const result = await attempt(request);
  if (result instanceof ApiError) toast(sentence(result.message), { failed: true });
  refreshMonitor();
}
