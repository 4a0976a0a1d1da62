// The console under a name that no member advertises, as behind a load balancer or an ingress. The browser
// resolves console.test to the loopback address; see playwright.config.js.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:http";
import { createServer } from "node:https";
import { join } from "node:path";

import { expect, region, test } from "../support/fixtures.js";
import { freeBasePort } from "../support/processes.js";

/** Starts a member without authentication, and returns its client port. */
async function single(processes, ...flags) {
  const port = await freeBasePort([0, 1]);
  const [url, peerUrl] = [port, port + 1].map((each) => `http://127.0.0.1:${each}`);
  processes.start(
    "serve",
    `--name=m${port}`,
    `--data-dir=m${port}`,
    `--listen-client-urls=${url}`,
    `--advertise-client-urls=${url}`,
    `--listen-peer-urls=${peerUrl}`,
    `--initial-cluster=m${port}=${peerUrl}`,
    ...flags,
  );
  await expect(async () => expect((await fetch(`${url}/health`)).status).toBe(200)).toPass({ timeout: 120_000 });
  return port;
}

test("over plain HTTP, the console names the flag, and works with it", async ({ page, processes }) => {
  await page.goto(`http://console.test:${await single(processes)}/ui/`);
  await expect(page.getByRole("main")).toContainText("--host-whitelist=console.test");
  // This is what a rebound page would try.
  const list = async () => (await fetch("/admin/v1/keys/list", { method: "POST", body: "{}" })).status;
  expect(await page.evaluate(list)).toBe(403);

  await page.goto(`http://console.test:${await single(processes, "--host-whitelist=console.test")}/ui/`);
  await expect(region(page, "Health")).toContainText("the only member");
});

test.describe(() => {
  // The browser does not know the test's CA.
  test.use({ ignoreHTTPSErrors: true });

  test("the console works behind an HTTPS proxy that changes the host and the path", async ({ page, processes }) => {
    const port = await single(processes);
    await processes.start("cert", "create", "certs", "--member", "proxy=console.test").exited;
    const [cert, key] = ["crt", "key"].map((end) => readFileSync(join(processes.directory, "certs", `proxy.${end}`)));
    const proxy = createServer({ cert, key }, (incoming, outgoing) => {
      const headers = { ...incoming.headers, host: `127.0.0.1:${port}` };
      const path = incoming.url.replace("/quorate", "");
      const forwarded = request({ host: "127.0.0.1", port, method: incoming.method, path, headers }, (response) =>
        response.pipe(outgoing.writeHead(response.statusCode, response.headers)),
      );
      incoming.pipe(forwarded.on("error", () => outgoing.destroy()));
    });
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    try {
      await page.goto(`https://console.test:${proxy.address().port}/quorate/ui`);
      await expect(region(page, "Health")).toContainText("the only member");
      await page.close();
    } finally {
      proxy.close().closeAllConnections();
    }
  });
});

test("the page is not blank if its scripts do not arrive", async ({ page, cluster }) => {
  await page.route("**/main.js", (route) => route.fulfill({ contentType: "text/javascript", body: "" }));
  await page.goto(`${cluster.members[0].url}/ui/`);
  await expect(page.getByText("The console has not started")).toBeVisible();
});
