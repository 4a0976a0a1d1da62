// The frame around the pages: navigation, the cluster's status, the user and the theme.

import { h, patch } from "../core/dom.js";
import { counted, utcOffset } from "../core/format.js";
import { monitor, subscribe } from "../core/monitor.js";
import { href } from "../core/route.js";
import { canLogOut, logOut, session } from "../core/session.js";
import { banner } from "./banner.js";
import { icon } from "./icons.js";
import { showShortcuts } from "./shortcuts.js";
import { button, iconButton } from "./widgets.js";
/** @import { Child } from "../core/dom.js" */
/** @import { Route } from "../core/route.js" */
/** @import { IconName } from "./icons.js" */
/**
 * An open page. Without `navigate`, it is opened again when the address changes.
 * @typedef {{ element: HTMLElement, navigate?: (route: Route) => void }} Page
 */
/**
 * @typedef {object} Section
 * @property {IconName} name in the address
 * @property {string} title
 * @property {string} shortcut the key after `g`
 * @property {boolean} needsRoot
 * @property {(route: Route, signal: AbortSignal) => Page} open
 */

const THEMES = ["system", "light", "dark"];

const brand = () => h("div", "brand", h("img", { src: "icon.svg", alt: "", width: 26, height: 26 }), "Quorate");

/**
 * A page without navigation.
 * @param {Child} content
 */
export const splash = (content) => h("main", "splash", brand(), h("div", "card", content));

/**
 * @param {Section[]} sections
 * @param {AbortSignal} signal
 */
export function shell(sections, signal) {
  const nav = h("nav", { "aria-label": "Pages" });
  const [status, alerts, content] = [h("div", "connection"), h("div", "banner"), h("div", "content")];
  const main = h("main", { tabindex: -1 }, alerts, content);
  const skip = button("Skip to content", () => main.focus(), { class: "skip" });
  const tools = h(
    "div",
    "tools",
    h("span", "user", session.user !== null && [icon("users"), h("span", null, session.user)]),
    themeButton(),
    iconButton("help", "Keyboard shortcuts", () => showShortcuts(sections)),
    canLogOut() && iconButton("logout", "Log out", logOut),
  );

  const clusterName = h("p", { class: "cluster-name", title: "Cluster" });
  let pageTitle = "";
  const setTitle = () => (document.title = [pageTitle, monitor.name, "Quorate"].filter(Boolean).join(" · "));

  subscribe(signal, () => {
    patch(clusterName, monitor.name);
    setTitle();
    patch(alerts, banner());
    patch(status, connection());
    content.classList.toggle("stale", monitor.error !== null);
  });

  /**
   * @param {Section | undefined} current
   * @param {HTMLElement} page
   * @param {boolean} moveFocus
   */
  function show(current, page, moveFocus) {
    const links = sections.map(({ name, title }) => {
      const attributes = { href: href(name), "aria-current": name === current?.name ? "page" : null };
      return h("a", attributes, icon(name), h("span", null, title));
    });
    patch(nav, links);
    pageTitle = current?.title ?? "No such page";
    setTitle();
    content.replaceChildren(page);
    scrollTo(0, 0);
    if (moveFocus) main.focus({ preventScroll: true });
  }
  const sidebar = h("header", "sidebar", h("div", null, brand(), clusterName), nav, status, tools);
  return { element: h("div", "shell", skip, sidebar, main), show };
}

function connection() {
  const { cluster, error, unhealthy } = monitor;
  const responding = cluster?.members.filter(({ contact }) => contact !== "none").length;
  let [tone, text] = ["ok", "Connected"];
  if (error) [tone, text] = ["critical", "Disconnected"];
  else if (monitor.quorumLost !== null) [tone, text] = ["critical", "No quorum"];
  else if (cluster) {
    if (responding !== cluster.members.length || unhealthy?.length) tone = "warning";
    else if (!unhealthy) tone = "neutral";
    text = `${responding} of ${counted(cluster.members.length, "member")} up`;
  }
  const server = session.gateway ? `quorate ${session.gateway}` : session.member;
  return [
    h("p", null, h("i", `dot ${tone}`), text),
    !unhealthy && !error && h("small", null, "Repair status unknown"),
    unhealthy && unhealthy.length > 0 && h("small", null, `${counted(unhealthy.length, "member")} in repair`),
    h("small", null, server, session.version && ` · v${session.version}`),
    h("small", { title: Intl.DateTimeFormat().resolvedOptions().timeZone }, `Times in UTC${utcOffset(Date.now())}`),
  ];
}

function themeButton() {
  const { dataset } = document.documentElement;
  const element = iconButton("theme", "", () => {
    dataset.theme = THEMES[(THEMES.indexOf(dataset.theme ?? "") + 1) % THEMES.length];
    localStorage.setItem("quorate.theme", dataset.theme);
    label();
  });
  const label = () => (element.title = element.ariaLabel = `Theme: ${dataset.theme}`);
  element.dataset.shortcut = "t";
  label();
  return element;
}
