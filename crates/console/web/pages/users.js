// The page of users and roles. It only shows them; the command line changes them.

import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { session } from "../core/session.js";
import { live, state } from "../ui/states.js";
import { rangeText, unknown } from "../ui/text.js";
import { badge, card, notice, pageHeader, table, withCode } from "../ui/widgets.js";
/** @import { UserRole, Users } from "../api.js" */
/** @import { Section } from "../ui/shell.js" */

/** @type {Section["open"]} */
export function usersPage(_, signal) {
  const body = h("div", "page");
  live(body, signal, { load: (options) => call("users", {}, options), render, interval: () => 5000 });
  const description = withCode("Who may read and write which keys. `quorate user` and `quorate role` change them.");
  return { element: h("div", "page", pageHeader("Users and roles", description), body) };
}

/** @param {string[]} names */
function badges(names) {
  const items = names.map((name) => badge(name === "root" ? "info" : "neutral", name));
  return names.length > 0 ? h("div", "actions", items) : unknown();
}

/** @param {Users} all */
function render({ auth_enabled: isEnabled, users, roles }) {
  const userTable = table(
    [
      {
        title: "User",
        cell: ({ name }) => [h("strong", null, name), name === session.user && h("span", "muted", " (you)")],
      },
      { title: "Roles", cell: (user) => badges(user.roles) },
    ],
    users,
  );
  /** @param {UserRole} role */
  const holders = (role) => users.filter((user) => user.roles.includes(role.name)).map(({ name }) => name);
  const roleTable = table(
    [
      { title: "Role", cell: ({ name }) => h("strong", null, name) },
      { title: "Permissions", cell: permissions },
      { title: "Users", class: "optional", cell: (role) => holders(role).join(", ") || unknown() },
    ],
    roles,
  );
  const warning = "Every client may read and write all keys. Add the user root, and then run `quorate auth enable`.";
  return [
    !isEnabled && notice("warning", h("strong", null, "Authentication is disabled. "), withCode(warning)),
    card("Users", users.length > 0 ? userTable : state("users", "No users", "`quorate user add NAME` creates one.")),
    card("Roles", roles.length > 0 ? roleTable : state("lock", "No roles", "`quorate role add NAME` creates one.")),
  ];
}

/** @param {UserRole} role */
function permissions(role) {
  if (role.name === "root") return "All keys and all administration";
  const lines = role.permissions.map((permission) => {
    const access = permission.read && permission.write ? "Read and write" : permission.read ? "Read" : "Write";
    return h("p", "permission", badge("neutral", access), h("span", null, rangeText(permission)));
  });
  return lines.length > 0 ? lines : unknown();
}
