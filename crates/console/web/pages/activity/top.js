// The busiest prefixes, clients and users, failed and slow requests, and watchers: what `quorate top` shows.

import { call } from "../../core/api.js";
import { decode } from "../../core/bytes.js";
import { h } from "../../core/dom.js";
import { count, counted, duration, latency, rounded, size } from "../../core/format.js";
import { live, missingNotice, state } from "../../ui/states.js";
import { keyText, prefixLink, rangeText, time, unknown } from "../../ui/text.js";
import { badge, bar, card, stats, table } from "../../ui/widgets.js";
/** @import { ClientError, Load, SlowRequest, Top, Watcher, WatchingClient } from "../../api.js" */
/** @import { Bytes } from "../../core/bytes.js" */
/** @import { Child } from "../../core/dom.js" */

/**
 * @param {AbortSignal} signal
 * @param {number} limit
 * @param {(top: Top) => Child} render
 */
function topView(signal, limit, render) {
  const body = h("div", "page");
  live(body, signal, {
    load: (options) => call("top", { limit }, options),
    interval: () => 2000,
    render: (top) => [missingNotice(top.missing), render(top)],
  });
  return body;
}

/** @param {AbortSignal} signal */
export function requestsTab(signal) {
  return topView(signal, 10, (top) => {
    const { total } = top;
    const totals = stats([
      ["Writes/s", rounded(total.writes), `${size(total.written_bytes)}/s`],
      ["Reads/s", rounded(total.reads), `${size(total.read_bytes)}/s`],
      ["Failed/s", rounded(total.failures)],
      ["Watchers", count(top.watcher_count)],
      ["Window", duration(top.window_seconds), "sampled"],
    ]);
    return [
      h("div", "card", totals),
      card("Busiest prefixes", loadTable("Prefix", top.prefixes, total, prefixLink)),
      h(
        "div",
        "grid two",
        card("Busiest clients", loadTable("Address", top.clients, total, keyText)),
        card("Busiest users", loadTable("User", top.users, total, keyText)),
      ),
      top.errors.length > 0 && card("Failed requests", errorTable(top.errors)),
      card("Slow requests", slowTable(top.slow_requests)),
    ];
  });
}

/**
 * The weight by which the server orders rows.
 * @param {Load} load
 */
function weight(load) {
  const bytes = load.read_bytes + load.written_bytes;
  return load.reads + load.writes + load.failures + bytes / 10_000 + load.scanned_keys / 50;
}

/**
 * @param {string} title
 * @param {Load[]} loads
 * @param {Load} total
 * @param {(name: Bytes) => Child} label
 */
function loadTable(title, loads, total, label) {
  if (loads.length === 0) return state("activity", `No recent requests by ${title.toLowerCase()}`);
  /**
   * A column that appears only if a row has a value for it.
   * @param {string} heading
   * @param {(load: Load) => number} rate
   */
  const ifAny = (heading, rate) =>
    loads.some(rate) ? [{ title: heading, class: "number", cell: (/** @type {Load} */ load) => rounded(rate(load)) }] : [];
  return table(
    [
      { title, cell: ({ name }) => (name === "" ? h("span", "muted", "(other)") : label(decode(name))) },
      { title: "Share", class: "share optional", cell: (load) => bar(weight(load) / weight(total)) },
      { title: "Writes/s", class: "number", cell: ({ writes }) => rounded(writes) },
      { title: "Reads/s", class: "number", cell: ({ reads }) => rounded(reads) },
      ...ifAny("Failed/s", (load) => load.failures),
      ...ifAny("Scanned/s", (load) => load.scanned_keys),
      { title: "Written/s", class: "number optional", cell: (load) => size(load.written_bytes) },
      { title: "Read/s", class: "number optional", cell: (load) => size(load.read_bytes) },
    ],
    loads,
    ({ name }) => ({ "data-key": name }),
  );
}

/**
 * Who is behind a request, a watcher or a lease.
 * @param {{ client: string | null, user: string | null, member: string } | null} origin
 */
export function originText(origin) {
  if (!origin) return unknown();
  const who = [origin.user, origin.client].filter(Boolean).join(" at ");
  return [who, h("span", "muted", `${who && " "}via ${origin.member}`)];
}

/** @param {{ client: string | null, user: string | null }} origin */
const clientText = ({ client, user }) => [user, client].filter(Boolean).join(" at ") || unknown();

/** @param {ClientError[]} errors */
function errorTable(errors) {
  return table(
    [
      { title: "Error", cell: ({ error }) => h("span", "bytes", error) },
      { title: "Client", cell: clientText },
      { title: "Failed/s", class: "number", cell: ({ failures }) => rounded(failures) },
    ],
    errors,
  );
}

/** @param {SlowRequest[]} requests */
function slowTable(requests) {
  if (requests.length === 0) {
    return state("ok", "No slow requests", "None has taken longer than `--warning-unary-request-duration`.");
  }
  return table(
    [
      { title: "Time", cell: (slow) => time(slow.time) },
      { title: "Request", cell: ({ request }) => h("span", "bytes", request) },
      { title: "Client", class: "optional", cell: originText },
      { title: "Took", class: "number", cell: (slow) => latency(slow.took_ms) },
    ],
    requests,
  );
}

/** @param {AbortSignal} signal */
export function watchersTab(signal) {
  return topView(signal, 100, ({ watchers, watcher_count: total, watching_clients: clients }) => {
    const shown =
      total > watchers.length ? `The ${watchers.length} that lag most, of ${count(total)}` : counted(total, "watcher");
    return [
      clients.length > 0 && card("Watching clients", watchingTable(clients)),
      card("Watchers", watcherTable(watchers), h("span", "muted", shown)),
    ];
  });
}

const PROTOCOLS = { etcd: "etcd", zookeeper: "ZooKeeper", consul: "Consul" };

/** @param {WatchingClient[]} clients */
function watchingTable(clients) {
  return table(
    [
      { title: "Client", cell: clientText },
      { title: "Protocol", cell: ({ protocol }) => PROTOCOLS[protocol] },
      { title: "Watchers", class: "number", cell: ({ watchers }) => count(watchers) },
    ],
    clients,
  );
}

/** @param {Watcher[]} watchers */
function watcherTable(watchers) {
  if (watchers.length === 0) return state("activity", "No watchers", "`quorate watch KEY` starts one.");
  return table(
    [
      { title: "Keys", cell: rangeText },
      { title: "Client", cell: originText },
      { title: "Queued", class: "number optional", cell: (watcher) => size(watcher.queued_bytes) },
      {
        title: "Lag",
        class: "number",
        cell: ({ lag }) => (lag > 0 ? badge("warning", counted(lag, "revision")) : "none"),
      },
    ],
    watchers,
  );
}
