// The page shows what `skiff why` finds. The table of faults is in tests/e2e/tests/why.

import assert from "node:assert/strict";
import { apply, deployment, ingress, manifest, pod, service, shell, skiff } from "../scripts/harness.mjs";
import { eventually, sees, suite } from "./suite.mjs";

apply(
  deployment("web", 1),
  service("web", { ports: [{ port: 80, targetPort: 9 }] }),
  ingress("web", "web.test"),
  pod("crashing", shell("echo '<b>no database</b>'; exit 7"), { restartPolicy: "Never" }),
  manifest("v1", "Namespace", "leaving"),
  manifest("v1", "ConfigMap", "held", {}, { namespace: "leaving", finalizers: ["a.test/cleanup"] }),
  manifest("gateway.networking.k8s.io/v1", "GatewayClass", "other", { spec: { controllerName: "a.test/other" } }),
);
skiff("delete", "namespace/leaving", "--wait=false");

function assertInOrder(text, parts) {
  parts.reduce((from, part) => {
    const at = text.indexOf(part, from);
    assert.ok(at >= 0, `${part}\nis not in its place in:\n${text}`);
    return at;
  }, 0);
}

const shows = (page, selector, parts) =>
  eventually(async () => assertInOrder((await page.locator(selector).allInnerTexts()).join(), parts));

suite("why", {
  async "the overview lists root causes by their effect"({ page }) {
    await page.goto("/");
    await shows(page, "a.problem", ["does not listen on port 9", "ConfigMap held", "Pod crashing"]);
    await page.locator("a.problem", { hasText: "Pod crashing" }).click();
    await shows(page, ".chain", ["exits with code 7", "<b>no database</b>", "Correct the error"]);
  },

  async "an Ingress leads to a closed port, and a fix clears it"({ page }) {
    await page.goto("/objects/ingresses.networking.k8s.io/default/web");
    await shows(page, ".chain", ["because Service web", "because Pod web-", "open TCP ports are: 8080"]);
    apply(service("web"));
    await sees(page, "No problems found.");
  },

  async "what cannot be checked is unknown"({ page }) {
    await page.goto("/objects/gatewayclasses.gateway.networking.k8s.io/-/other");
    await sees(page, "Its health is unknown.");
  },
});
