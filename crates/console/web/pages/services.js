// The Services page: Consul's catalog, with the instances of one service or of all, and their checks.

import { call } from "../core/api.js";
import { fromText, toText } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { capitalized, count } from "../core/format.js";
import { scanInterval, scopes } from "../core/poll.js";
import { href } from "../core/route.js";
import { session } from "../core/session.js";
import { icon } from "../ui/icons.js";
import { revealPanel, showInPanel } from "../ui/split.js";
import { live, staleNotice, state } from "../ui/states.js";
import { visible } from "../ui/text.js";
import { badge, card, notice, pageHeader, table, textInput } from "../ui/widgets.js";
/** @import { Check, CheckStatus, Instance, Service, Services } from "../api.js" */
/** @import { Route } from "../core/route.js" */
/** @import { Section } from "../ui/shell.js" */
/** @import { Column, Tone } from "../ui/widgets.js" */

/** @type {Record<CheckStatus, Tone>} */
const TONES = { passing: "ok", warning: "warning", critical: "critical" };

/** @type {Section["open"]} */
export function servicesPage(route, signal) {
  const [list, side, nextScope] = [h("div", "service-list"), h("div", "side"), scopes(signal)];
  /** @type {string | null} */
  let selected = null;
  const filter = textInput({
    type: "search",
    placeholder: "Filter by name",
    "aria-label": "Filter services",
    "data-shortcut": "/",
    oninput: () => draw(),
  });
  // The list has its own call, because a call for one service counts only that service.
  const { draw } = live(list, signal, {
    load: (options) => call("services", { limit: 1 }, options),
    interval: scanInterval,
    render: ({ services, stale }) => [staleNotice(stale), serviceTable(services, filter.value, selected)],
  });

  /** @param {Route} route */
  function navigate({ params }) {
    const [body, name] = [h("div"), toText(params.get("name") ?? "") || null];
    live(body, nextScope(), {
      load: (options) => call("services", { name, limit: name ? 1000 : 100 }, options),
      interval: scanInterval,
      render: (result) => [staleNotice(result.stale), instanceList(result, name)],
    });
    const all = name && h("a", { class: "button small", href: href("services") }, "All services");
    showInPanel(side, card(name ? `Instances of ${name}` : "Instances", body, all));
    revealPanel(side);
    selected = name;
    draw();
  }
  navigate(route);

  const search = h("div", { class: "search", role: "search" }, icon("search"), filter);
  const browser = h("section", { class: "card browser", "aria-label": "Services" }, search, list);
  const header = pageHeader("Services", "The services that Consul clients have registered, and their health.");
  return { element: h("div", "page", header, h("div", "grid aside services", browser, side)), navigate };
}

/**
 * @param {Service[]} services
 * @param {string} filter
 * @param {string | null} selected
 */
function serviceTable(services, filter, selected) {
  if (services.length === 0) {
    const advice = session.is_root
      ? "Consul clients register services at the address in `--listen-consul-urls`."
      : "To see a service, you need read permission on the key `_service/NAME`.";
    return state("services", "No services", advice);
  }
  const matching = services.filter(({ name }) => name.toLowerCase().includes(filter.trim().toLowerCase()));
  if (matching.length === 0) return state("search", "No matching services");
  /** @param {Service} service */
  const link = ({ name }) =>
    h("div", "entry", h("a", { href: href("services", { name: fromText(name) }), "data-row": true }, name));
  const columns = [{ title: "Service", cell: link }, tally("passing"), tally("warning"), tally("critical")];
  return table(columns, matching, ({ name }) => ({
    "data-key": name,
    "aria-current": name.toLowerCase() === selected?.toLowerCase(),
  }));
}

/**
 * @param {CheckStatus} status
 * @returns {Column<Service>}
 */
function tally(status) {
  return {
    title: capitalized(status),
    class: "number",
    cell: (service) => (service[status] > 0 ? badge(TONES[status], count(service[status])) : h("span", "badge", 0)),
  };
}

/**
 * @param {Services} result
 * @param {string | null} name
 */
function instanceList({ instances, truncated }, name) {
  if (instances.length === 0) return state("services", "No instances");
  const limit = `Only the first ${count(instances.length)} instances are shown, worst first.`;
  return [
    truncated && notice("info", limit, !name && " Select a service to see more."),
    h("ul", "feed", instances.map(instanceItem)),
  ];
}

/** @param {Instance} instance */
function instanceItem({ service, id, node, address, tags, status, checks }) {
  const summary = h(
    "div",
    null,
    h(
      "div",
      "actions",
      badge(TONES[status], capitalized(status)),
      h("h3", null, id),
      tags.map((tag) => badge("neutral", tag)),
    ),
    h("p", "muted", service, " at ", h("span", "id", address), ` on node ${node}`),
  );
  const details = checks.length > 0 ? checks.map(checkItem) : h("small", null, "No checks");
  return h("li", { "data-key": JSON.stringify([node, id]) }, h("div", "stack", summary, details));
}

/** @param {Check} check */
function checkItem({ id, kind, status, output }) {
  const facts = [id, kind === "maintenance" ? kind : kind.toUpperCase(), status].filter(Boolean).join(" · ");
  const text = visible(fromText(output.replaceAll("\r\n", "\n")), "\n\t");
  return h(
    "div",
    { class: `check ${TONES[status]}`, "data-key": id },
    h("small", null, facts),
    output && h("pre", { class: "value", tabindex: 0, "aria-label": `Output of ${id}` }, text),
  );
}
