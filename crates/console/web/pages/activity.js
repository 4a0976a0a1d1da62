// The Activity page, with a tab each for requests, watchers, leases and locks. Only locks are open to every user.

import { ApiError, Code } from "../core/api.js";
import { h } from "../core/dom.js";
import { href } from "../core/route.js";
import { session } from "../core/session.js";
import { failure } from "../ui/states.js";
import { pageHeader } from "../ui/widgets.js";
import { leasesTab, locksTab } from "./activity/leases.js";
import { requestsTab, watchersTab } from "./activity/top.js";
/** @import { Section } from "../ui/shell.js" */

const TABS = [
  { name: "requests", title: "Requests", needsRoot: true, open: requestsTab },
  { name: "watchers", title: "Watchers", needsRoot: true, open: watchersTab },
  { name: "leases", title: "Leases", needsRoot: true, open: leasesTab },
  { name: "locks", title: "Locks", needsRoot: false, open: locksTab },
];

/** @type {Section["open"]} */
export function activityPage(route, signal) {
  const permitted = TABS.filter(({ needsRoot }) => session.is_root || !needsRoot);
  const tab = TABS.find(({ name }) => name === route.params.get("tab")) ?? permitted[0];
  const links = permitted.map(({ name, title }) =>
    h("a", { href: href("activity", { tab: name }), "aria-current": name === tab.name ? "page" : null }, title),
  );
  const body = permitted.includes(tab)
    ? tab.open(signal, route)
    : h("div", "card", failure(new ApiError(Code.PERMISSION_DENIED, `The ${tab.title} tab needs the root role.`)));
  const header = pageHeader("Activity", "What clients are doing, on all members.");
  return { element: h("div", "page", header, h("nav", { class: "tabs", "aria-label": "Activity" }, links), body) };
}
