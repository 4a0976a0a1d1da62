// The live list of the cluster's events.

import { call } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { capitalized, count } from "../../core/format.js";
import { live, missingNotice, state } from "../../ui/states.js";
import { time } from "../../ui/text.js";
import { badge } from "../../ui/widgets.js";
import { termClass } from "../raft/model.js";
/** @import { ClusterEvent, EventKind } from "../../api.js" */

const MAX_SHOWN = 50;

/**
 * @param {AbortSignal} signal
 * @param {EventKind[]} [kinds] only these, labelled with their terms
 */
export function eventFeed(signal, kinds) {
  const body = h("div");
  /** @param {ClusterEvent} event */
  function item({ time: when, member, kind, topic, term, message }) {
    const isWarning = kind === "alarm" || kind === "mass_delete";
    const label = kinds
      ? h("span", `badge term ${termClass(term)}`, `Term ${count(term)}`)
      : badge(isWarning ? "warning" : "neutral", capitalized(topic ?? kind.replace("_", " ")));
    const text = h("div", null, h("p", null, message), h("small", null, time(when), ` · ${member}`));
    return h("li", { "data-key": `${when} ${member} ${message}` }, h("span", "label", label), text);
  }
  live(body, signal, {
    load: (options) => call("events", { limit: kinds ? 300 : MAX_SHOWN }, options),
    interval: () => 2000,
    render({ events, missing }) {
      const shown = events.filter(({ kind }) => kinds?.includes(kind) ?? true).slice(0, MAX_SHOWN);
      const list = h("ul", { class: "feed scrolling", tabindex: 0 }, shown.map(item));
      return [missingNotice(missing), shown.length > 0 ? list : state("clock", "No recent events")];
    },
  });
  return body;
}
