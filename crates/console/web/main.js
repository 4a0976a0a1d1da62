// Starts the console: establishes the session, builds the shell and shows the page that the address names.

import { ApiError, attempt, Code, hooks } from "./core/api.js";
import { h } from "./core/dom.js";
import { startMonitor } from "./core/monitor.js";
import { sleep } from "./core/poll.js";
import { currentRoute } from "./core/route.js";
import { loadSession, logOutTab, redeemLink, session } from "./core/session.js";
import { askForLogin, joinTabs, onSharedLogin } from "./core/tabs.js";
import { activityPage } from "./pages/activity.js";
import { backupsPage } from "./pages/backups.js";
import { keysPage } from "./pages/keys.js";
import { overviewPage } from "./pages/overview.js";
import { raftPage } from "./pages/raft.js";
import { servicesPage } from "./pages/services.js";
import { usersPage } from "./pages/users.js";
import { loginAgain, loginPage } from "./ui/login.js";
import { shell, splash } from "./ui/shell.js";
import { installShortcuts } from "./ui/shortcuts.js";
import { failure, loading, state } from "./ui/states.js";
/** @import { Page, Section } from "./ui/shell.js" */

/** @type {Section[]} */
const SECTIONS = [
  { name: "overview", title: "Overview", shortcut: "o", needsRoot: true, open: overviewPage },
  { name: "raft", title: "Raft", shortcut: "r", needsRoot: true, open: raftPage },
  { name: "keys", title: "Keys", shortcut: "k", needsRoot: false, open: keysPage },
  { name: "services", title: "Services", shortcut: "s", needsRoot: false, open: servicesPage },
  { name: "activity", title: "Activity", shortcut: "a", needsRoot: false, open: activityPage },
  { name: "backups", title: "Backups", shortcut: "b", needsRoot: true, open: backupsPage },
  { name: "users", title: "Users and roles", shortcut: "u", needsRoot: true, open: usersPage },
];
const RETRY_MS = 2000;

const app = /** @type {HTMLElement} */ (document.getElementById("app"));
/** Aborted when the console cannot continue. */
const running = new AbortController();

/** @param {HTMLElement} content what remains of the console */
function stop(content) {
  running.abort();
  delete hooks.login;
  document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
  app.replaceChildren(splash(content));
}

/** Waits until a member responds and the user has logged in. */
async function connect() {
  app.replaceChildren(splash(loading()));
  await redeemLink();
  hooks.lockOut = (error) => stop(state("lock", "This link is not valid", error.message));
  hooks.leave = () => stop(loading());
  joinTabs(session, logOutTab);
  while (!running.signal.aborted) {
    const loaded = await attempt(loadSession());
    if (running.signal.aborted) return;
    if (loaded instanceof ApiError) {
      app.replaceChildren(splash(failure(loaded)));
      await sleep(RETRY_MS, running.signal);
    } else if (loaded.auth_enabled && loaded.user === null) {
      const login = new AbortController();
      app.replaceChildren(splash(loginPage(() => login.abort())));
      onSharedLogin(login.signal, () => login.abort());
      askForLogin();
      await sleep(Infinity, login.signal);
    } else {
      return;
    }
  }
}

function run() {
  const permitted = SECTIONS.filter((section) => session.is_root || !section.needsRoot);
  const frame = shell(permitted, running.signal);
  /** @type {{ section: Section | undefined, page: Page, scope: AbortController } | undefined} */
  let shown;

  function show() {
    const route = currentRoute();
    const section = route.page === "" ? permitted[0] : SECTIONS.find(({ name }) => name === route.page);
    if (shown?.page.navigate && shown.section === section) {
      shown.page.navigate(route);
      return;
    }
    shown?.scope.abort();
    const scope = new AbortController();
    const page =
      section && permitted.includes(section)
        ? section.open(route, AbortSignal.any([scope.signal, running.signal]))
        : { element: unavailable(section) };
    frame.show(section, page.element, shown !== undefined);
    shown = { section, page, scope };
  }

  app.replaceChildren(frame.element);
  hooks.login = loginAgain;
  startMonitor(running.signal);
  installShortcuts(permitted, running.signal);
  addEventListener("hashchange", show, { signal: running.signal });
  show();
}

/** @param {Section | undefined} section */
function unavailable(section) {
  const content = section
    ? failure(new ApiError(Code.PERMISSION_DENIED, `The ${section.title} page needs the root role.`))
    : state("search", "No such page", "Check the address.", h("a", { href: "#/" }, "Go to the first page"));
  return h("div", "card", content);
}

// A link that is pasted into an open tab changes only the fragment.
addEventListener("hashchange", (event) => {
  if (location.hash.startsWith("#token=")) {
    event.stopImmediatePropagation();
    location.reload();
  }
});
await connect();
if (!running.signal.aborted) run();
