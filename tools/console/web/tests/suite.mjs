// What the test files share. Each runs against its own cluster: see tests/e2e/tests/console.rs.

import assert from "node:assert/strict";
import test from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { signIn, startBrowser, startConsole, TIMEOUT_MS } from "../scripts/harness.mjs";

/** Runs the steps in order, with one page. Each fails on a script error, a blocked resource or a request to another origin. */
export function suite(name, steps) {
  test(name, async (parent) => {
    const [browser, server] = await Promise.all([startBrowser(), startConsole()]);
    try {
      const page = await signIn(browser, server);
      const faults = [];
      page.on("pageerror", (error) => faults.push(error.stack));
      page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && faults.push(message.text()));
      page.on("request", (request) => request.url().startsWith(server.origin) || faults.push(request.url()));
      for (const [title, step] of Object.entries(steps)) {
        await parent.test(title, async () => {
          await step({ page, browser, server }).catch(async (error) => {
            throw new Error(
              `${error.stack}\n\n${page.url()} shows:\n${(await page.locator("main, .empty").first().innerText()).slice(0, 3000)}`,
            );
          });
          assert.deepEqual(faults.splice(0), []);
        });
      }
    } finally {
      await Promise.all([browser.close(), server.stop()]);
    }
  });
}

export function sees(scope, text) {
  return scope.getByText(text).first().waitFor();
}

export function click(scope, name, role = "button") {
  return scope.getByRole(role, { name, exact: true }).click();
}

/** Repeats assertions until they hold. */
export async function eventually(check) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(250)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

export function hasCount(locator, count) {
  return eventually(async () => assert.equal(await locator.count(), count, String(locator)));
}
