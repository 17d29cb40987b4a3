// Starts `skiff console` and Chromium, for the tests, the benchmark and the screenshot.
// SKIFF_BIN names the binary, and KUBECONFIG the cluster.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

/** @typedef {import("playwright-core").Page} Page */

export const SKIFF = process.env.SKIFF_BIN ?? "skiff";
export const IMAGE = "skiff.local/demo-web:1";
export const TIMEOUT_MS = 180_000;

/** @type {(...args: string[]) => string} */
export const skiff = (...args) => execFileSync(SKIFF, args, { encoding: "utf8", stdio: "pipe" });

/** @type {(...objects: object[]) => void} */
export const apply = (...objects) =>
  void execFileSync(SKIFF, ["apply", "-f", "-"], {
    input: objects.map((object) => JSON.stringify(object)).join("\n---\n"),
  });

/** @type {(apiVersion: string, kind: string, name: string, fields?: object, metadata?: object) => object} */
export const manifest = (apiVersion, kind, name, fields = {}, metadata = {}) => ({
  apiVersion,
  kind,
  metadata: { name, ...metadata },
  ...fields,
});

/** @type {(container: object, spec: object) => object} */
const podSpec = (container, spec) => ({
  terminationGracePeriodSeconds: 0,
  containers: [{ name: "app", image: IMAGE, imagePullPolicy: "Never", ...container }],
  ...spec,
});

/** @type {(name: string, container?: object, spec?: object) => object} */
export const pod = (name, container = {}, spec = {}) =>
  manifest("v1", "Pod", name, { spec: podSpec(container, spec) }, { labels: { app: name } });

/** @type {(name: string, replicas: number, container?: object, spec?: object) => object} */
export const deployment = (name, replicas, container = {}, spec = {}) =>
  manifest("apps/v1", "Deployment", name, {
    spec: {
      replicas,
      selector: { matchLabels: { app: name } },
      template: { metadata: { labels: { app: name } }, spec: podSpec(container, spec) },
    },
  });

/** @type {(name: string, spec?: object) => object} */
export const service = (name, spec = {}) =>
  manifest("v1", "Service", name, {
    spec: { selector: { app: name }, ports: [{ port: 80, targetPort: 8080 }], ...spec },
  });

/** @type {(name: string, host: string, path?: string) => object} */
export const ingress = (name, host, path = "/") =>
  manifest("networking.k8s.io/v1", "Ingress", name, {
    spec: {
      rules: [
        { host, http: { paths: [{ path, pathType: "Prefix", backend: { service: { name, port: { number: 80 } } } }] } },
      ],
    },
  });

/** @type {(name: string, listener?: object) => object} */
export const gateway = (name, listener = {}) =>
  manifest("gateway.networking.k8s.io/v1", "Gateway", name, {
    spec: { gatewayClassName: "skiff", listeners: [{ name: "main", protocol: "HTTP", port: 80, ...listener }] },
  });

/** @type {(name: string, host: string, parent: string) => object} */
export const httpRoute = (name, host, parent) =>
  manifest("gateway.networking.k8s.io/v1", "HTTPRoute", name, {
    spec: { parentRefs: [{ name: parent }], hostnames: [host], rules: [{ backendRefs: [{ name, port: 80 }] }] },
  });

/** @type {(script: string) => object} */
export const shell = (script) => ({ command: ["sh", "-c", script] });

/** @type {(name: string) => string} */
export const rolledOut = (name) => skiff("rollout", "status", `deployment/${name}`, "--timeout=180s");

/** @type {() => Promise<import("playwright-core").Browser>} */
export const startBrowser = () => chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });

/** @type {(...flags: string[]) => Promise<{origin: string, nextLink: () => Promise<string>, stop: () => Promise<unknown>}>} */
export const startConsole = async (...flags) => {
  const child = spawn(SKIFF, ["console", "--no-open", "--port=0", ...flags], { stdio: ["ignore", "pipe", "inherit"] });
  process.on("exit", () => child.kill());
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  /** @type {() => Promise<string>} */
  const readLink = async () => {
    const { value, done } = await lines.next();
    if (done) throw new Error("skiff console exited");
    return value.includes("#token=") ? value.trim() : readLink();
  };
  const unused = [await readLink()];
  const exited = once(child, "exit");
  return {
    origin: new URL(unused[0] ?? "").origin,
    nextLink: async () => unused.pop() ?? readLink(),
    stop: () => {
      child.kill();
      return exited;
    },
  };
};

/**
 * A signed-in page, whose `goto` takes a path.
 * @type {(browser: import("playwright-core").Browser, server: Awaited<ReturnType<typeof startConsole>>, options?: object) => Promise<Page>}
 */
export const signIn = async (browser, server, options = {}) => {
  const context = await browser.newContext({
    baseURL: server.origin,
    viewport: { width: 1280, height: 800 },
    ...options,
  });
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  await page.goto(await server.nextLink());
  await page.getByRole("heading", { name: "Overview" }).waitFor();
  return page;
};
