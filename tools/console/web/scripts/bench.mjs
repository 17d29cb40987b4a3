// One round of ./dev bench console. It prints its figures as JSON.

import { execFile } from "node:child_process";
import { readdirSync, statSync } from "node:fs";
import { promisify } from "node:util";
import { apply, pod, SKIFF, shell, signIn, skiff, startBrowser, startConsole } from "./harness.mjs";

const DIST = new URL("../../dist/", import.meta.url);
const [browser, server] = await Promise.all([startBrowser(), startConsole()]);
const page = await signIn(browser, server);
/** @type {Record<string, number>} */
const figures = {};

/**
 * The page's clock when an element that has the text is first painted.
 * @type {(selector: string, text?: string) => Promise<{sinceNavigation: number, now: number}>}
 */
const painted = (selector, text = "") =>
  page.evaluate(
    async ({ selector, text }) => {
      const isThere = () =>
        [...document.querySelectorAll(selector)].some((element) => element.textContent?.includes(text));
      while (!isThere()) await new Promise(requestAnimationFrame);
      await new Promise((resolve) => setTimeout(resolve));
      return { sinceNavigation: performance.now(), now: Date.now() };
    },
    { selector, text },
  );

/** @type {(path: string, selector: string) => Promise<number>} */
const load = async (path, selector) => {
  await page.goto("about:blank");
  await page.goto(path, { waitUntil: "commit" });
  return (await painted(selector)).sinceNavigation;
};

/**
 * The p95 of the time between frames for five seconds, while an element scrolls by `pixels` in each.
 * @type {(pixels: number) => Promise<number>}
 */
const frameTime = (pixels) =>
  page.locator(".scroller").evaluate(async (element, pixels) => {
    const times = [];
    for (let last = performance.now(), end = last + 5000; last < end; last = performance.now()) {
      element.scrollTop += pixels;
      await new Promise(requestAnimationFrame);
      times.push(performance.now() - last);
    }
    return times.sort((one, other) => one - other)[Math.floor(times.length * 0.95)] ?? Number.NaN;
  }, pixels);

/**
 * The time from starting a command until the page shows its effect. The page has finished loading by then.
 * @type {(selector: string, text: string, command: string[]) => Promise<number>}
 */
const untilShown = async (selector, text, command) => {
  await page.waitForTimeout(2000);
  const [shown, started] = [painted(selector, text), Date.now()];
  await promisify(execFile)(SKIFF, command);
  return (await shown).now - started;
};

if (process.argv[2] === "small") {
  const files = readdirSync(DIST).filter((name) => name.endsWith(".gz") && !/^(terminal|codemirror)/.test(name));
  figures["Page without the terminal and the editor, gzipped, kB"] =
    files.reduce((sum, name) => sum + statSync(new URL(name, DIST)).size, 0) / 1000;
  figures["Overview of one node, ms"] = await load("/", ".tile");
  await load("/objects/configmaps", "td");
  const create = ["create", "configmap", "new-one"];
  figures["From starting skiff create until a table shows it, ms"] = await untilShown("td", "new-one", create);
  apply(pod("flood", shell("while true; do seq 5000; sleep 0.09; done")));
  skiff("wait", "pod/flood", "--for=condition=Ready");
  await load("/objects/pods/default/flood?tab=logs", ".line");
  figures["Frame time with a log of 50,000 lines per second, p95, ms"] = await frameTime(0);
  skiff("delete", "pod/flood");
} else {
  figures["Overview of 100 nodes and 5,000 pods, ms"] = await load("/", ".tile");
  figures["Map of them, ms"] = await load("/map", ".app .pod");
  const scale = ["-n", "load-0", "scale", "deployment/web-0", "--replicas=101"];
  figures["From starting skiff scale until the map shows it, ms"] = await untilShown(".card", "of 101 ready", scale);
  figures["Table of the pods, ms"] = await load("/objects/pods", "td");
  figures["Frame time while it scrolls, p95, ms"] = await frameTime(100);
}
await Promise.all([browser.close(), server.stop()]);
console.log(JSON.stringify(figures));
