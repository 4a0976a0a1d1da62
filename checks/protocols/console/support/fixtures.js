// What every test gets: the shared cluster, and a page on which any script error or CSP violation fails the test.

import { writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

import { test as base, expect } from "@playwright/test";

import { Cluster, PASSWORD } from "./cluster.js";
import { Processes } from "./processes.js";

export { expect };

function saveLogs(processes, testInfo) {
  if (testInfo.status !== testInfo.expectedStatus) writeFileSync(testInfo.outputPath("quorate.log"), processes.logs());
}

function serveFromDisk(route) {
  const name = /\/ui\/(.+)/.exec(route.request().url())[1];
  return route.fulfill({ path: fileURLToPath(new URL(`../../../../crates/console/web/${name}`, import.meta.url)) });
}

export const test = base.extend({
  sharedCluster: [
    async ({}, use) => {
      const cluster = new Cluster();
      try {
        await cluster.start();
        await use(cluster);
      } finally {
        await cluster.processes.close();
      }
    },
    { scope: "worker", timeout: 300_000 },
  ],

  async cluster({ sharedCluster }, use, testInfo) {
    await sharedCluster.restartAll();
    await use(sharedCluster);
    saveLogs(sharedCluster.processes, testInfo);
  },

  async processes({}, use, testInfo) {
    const processes = new Processes();
    await use(processes);
    saveLogs(processes, testInfo);
    await processes.close();
  },

  async context({ context }, use) {
    const problems = [];
    context.on("weberror", (error) => problems.push(error.error().stack));
    context.on("dialog", (dialog) => {
      problems.push(`a dialog of the browser: ${dialog.type()}`);
      dialog.dismiss();
    });
    context.on("console", (message) => {
      // Chromium logs every refused call, and tests provoke those. It also logs violations of the CSP.
      const isFailedCall =
        message.text().startsWith("Failed to load resource") && message.location().url.includes("/v1/");
      if (message.type() === "error" && !isFailedCall) problems.push(message.text());
    });
    if (process.env.WEB_FROM_DISK) await context.route(/\/ui\/.+\.(js|css)$/, serveFromDisk);
    await use(context);
    expect(problems).toEqual([]);
  },
});

export const button = (scope, name) => scope.getByRole("button", { name, exact: typeof name === "string" });
export const link = (scope, name) => scope.getByRole("link", { name, exact: typeof name === "string" });
export const region = (scope, name) => scope.getByRole("region", { name, exact: true });
export const dialog = (page, name) => page.getByRole("dialog", { name, exact: true });

/** Opens a page of a member's console and logs in. */
export async function open(page, member, route, user = "root") {
  await page.goto(`${member.url}/ui/#/${route}`);
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(PASSWORD);
  await button(page, "Log in").click();
  await expect(page.getByRole("navigation", { name: "Pages" })).toBeVisible();
}

/** Waits until a process has printed the console's address. */
export async function printedAddress(running) {
  const address = /http:\/\/127\.0\.0\.1:\d+\/ui\/\S*(?=\s)/;
  await expect.poll(() => running.output).toMatch(address);
  return address.exec(running.output)[0];
}
