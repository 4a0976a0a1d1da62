// Raft states that a real cluster holds only for an instant. The cluster's real response is edited to show them.

import { expect, open, region, test } from "../support/fixtures.js";

/** The logs of figure 7 in the Raft paper: the leader of term 8, and the followers (a) to (f). */
const FIGURE_7 = {
  leader: "1114455666",
  a: "111445566",
  b: "1114",
  c: "11144556666",
  d: "111445566677",
  e: "1114444",
  f: "11122233333",
};

/** Makes the page see one member for each log. `adjust` can change their Raft states. */
async function showLogs(page, logs, adjust = () => {}) {
  const names = Object.keys(logs);
  await page.route("**/admin/v1/cluster", async (route) => {
    const response = await route.fetch();
    const cluster = await response.json();
    const model = cluster.members?.find(({ report }) => report);
    if (!model) return route.fulfill({ response });
    const members = names.map((name) => {
      const entries = Array.from(logs[name], (term, index) => ({ first_index: index + 1, term: Number(term) }));
      const raft = {
        ...model.report.raft,
        ...{ role: name === "leader" ? "leader" : "follower", term: 8, leader: "leader", voted_for: null },
        ...{ first_index: 1, last_index: entries.length, commit: 3, applied: 3, config_index: 0 },
        ...{ voters: names, connected: names, followers: [] },
        terms: entries.filter(({ term }, index) => term !== entries[index - 1]?.term),
      };
      adjust(raft);
      return { ...model, id: name, name, report: { ...model.report, id: name, name, raft } };
    });
    await route.fulfill({ json: { ...cluster, leader: "leader", members } });
  });
}

const log = (page, name) => page.getByRole("group", { name: `Log of ${name}`, exact: true });

test.afterEach(({ page }) => page.unrouteAll({ behavior: "ignoreErrors" }));

test("figure 7 of the paper is drawn with its conflicting entries", async ({ page, cluster }) => {
  await showLogs(page, FIGURE_7);
  await open(page, cluster.members[0], "raft");
  const conflicts = { leader: "", a: "", b: "", c: "6", d: "77", e: "44", f: "22233333" };
  for (const [name, terms] of Object.entries(FIGURE_7)) {
    await expect(log(page, name).locator(".cell text")).toHaveText([...terms]);
    await expect(log(page, name).locator(".cell.conflict text")).toHaveText([...conflicts[name]]);
  }
});

test("a repair is reported even if no leader was known in between", async ({ page, cluster }) => {
  const logs = { leader: "1118", f: "11122" };
  let hasLeader = true;
  await showLogs(page, logs, (raft) => hasLeader || (raft.role = "follower"));
  await open(page, cluster.members[0], "raft");
  await expect(log(page, "f")).toContainText("will overwrite 2");
  hasLeader = false;
  await expect(log(page, "leader")).toContainText("Follower");
  [logs.f, hasLeader] = ["1118", true];
  await expect(region(page, "Replicated log")).toContainText(
    "f discarded 2 uncommitted entries of term 2, from index 4",
  );
});

test("joint consensus and a snapshot transfer are shown", async ({ page, cluster }) => {
  await showLogs(page, { leader: "111888", old: "111888", new: "" }, (raft) => {
    Object.assign(raft, { config_index: 6, voters: ["leader", "new"], outgoing_voters: ["leader", "old"] });
    raft.followers = [{ id: "new", match_index: 0, next_index: 1, state: "snapshot", snapshot_bytes: 3 << 20 }];
  });
  await open(page, cluster.members[0], "raft");
  const configuration = region(page, "Roles and votes");
  await expect(configuration).toContainText("Joint consensus, Cold,new");
  await expect(configuration).toContainText("Coldleader, old · majority 2 of 2");
  await expect(configuration).toContainText("entry 6, not yet committed");
  await expect(log(page, "new")).toContainText("sends a snapshot: 3 MiB so far");
});
