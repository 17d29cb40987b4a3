import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { apply, deployment, manifest, pod, rolledOut, service, shell, skiff } from "../scripts/harness.mjs";
import { click, eventually, hasCount, sees, suite } from "./suite.mjs";

const field = (object, path) => skiff("get", object, `-o=jsonpath={${path}}`);

/** Clicks an action, and its confirmation. */
async function act(page, verb, prepare = () => {}) {
  await click(page, verb);
  await prepare(page.getByRole("dialog"));
  await click(page.getByRole("dialog"), verb);
}

async function edit(page, from, to) {
  await page.locator(".cm-line", { hasText: from }).selectText();
  await page.keyboard.insertText(`  ${to}`);
  await click(page, "Review changes");
}

async function assertMarked(page, line, message) {
  assert.match(await page.locator("[data-error]", { hasText: line }).getAttribute("data-error"), message);
}

apply(deployment("web", 1));
rolledOut("web");

suite("actions", {
  async "scale and restart"({ page }) {
    await page.goto("/objects/deployments.apps/default/web");
    await act(page, "Scale", (dialog) => dialog.getByLabel("Replicas").fill("2"));
    await hasCount(page.getByRole("region", { name: "Pods" }).locator(".dot.ready"), 2);
    await act(page, "Restart");
    await eventually(() =>
      assert.equal(field("deployment/web", ".metadata.annotations.deployment\\.kubernetes\\.io/revision"), "2"),
    );
    rolledOut("web");
  },

  async "an edit is saved only after its dry run and diff"({ page }) {
    await click(page, "Edit");
    await edit(page, "replicas: 2", "replicas: -1");
    await assertMarked(page, "replicas: -1", /must be greater than or equal to 0/);
    await sees(page.locator(".code .key"), "replicas");
    await edit(page, "replicas: -1", "replica: 1");
    await assertMarked(page, "replica: 1", /unknown field "spec.replica"/);
    await edit(page, "replica: 1", "replicas: 1");
    await sees(page.locator(".added"), "replicas: 1");
    await sees(page.locator(".removed"), "replicas: 2");
    assert.equal(field("deployment/web", ".spec.replicas"), "2");
    await click(page, "Save");
    await page.getByRole("dialog").waitFor({ state: "detached" });
    assert.equal(field("deployment/web", ".spec.replicas"), "1");
  },

  async "an edit does not overwrite another change"({ page }) {
    await click(page, "Edit");
    await edit(page, "replicas: 1", "replicas: 3");
    await sees(page, "accepted this change");
    skiff("label", "deployment/web", "team=shop");
    await click(page, "Save");
    await sees(page.getByRole("alert"), "was changed while you were editing");
    for (const key of ["Escape", "Escape", "m"]) await page.keyboard.press(key);
    assert.match(await page.getByRole("textbox", { name: "YAML" }).innerText(), /replicas: 3/);
    assert.equal(field("deployment/web", ".spec.replicas"), "1");
    await click(page, "Cancel");
  },

  async "a forwarded port of a Service outlasts a rollback, and closes when it is stopped"({ page, server }) {
    apply(service("web"));
    await page.goto("/objects/services/default/web");
    await act(page, "Forward", (dialog) => dialog.getByLabel("Local port").fill(new URL(server.origin).port));
    await sees(page.getByRole("alert"), "cannot listen on 127.0.0.1");
    await page.getByLabel("Local port").fill("");
    await click(page.getByRole("dialog"), "Forward");
    const url = await page.getByRole("link", { name: "127.0.0.1:" }).getAttribute("href");
    assert.ok((await fetch(url)).ok);
    await page.goto("/objects/deployments.apps/default/web?tab=history");
    await sees(page.getByRole("region", { name: "Revision 2" }).locator(".added"), "restartedAt");
    await act(page, "Roll back", (dialog) => sees(dialog.locator(".removed"), "restartedAt"));
    await sees(page.getByRole("region", { name: "Revision 3" }), "Current");
    assert.equal(field("deployment/web", ".spec.template.metadata.annotations"), "");
    rolledOut("web");
    await eventually(async () => assert.ok((await fetch(url)).ok));
    await click(page, "Port forwards", "link");
    await click(page, "Stop");
    await sees(page, "No port is forwarded");
    await assert.rejects(fetch(url));
  },

  async "creating from YAML marks errors at their line, and writes only after the review"({ page }) {
    const review = async (rest) => {
      const first = "apiVersion: v1\nkind: Namespace\nmetadata: {name: fresh}\n---\napiVersion: v1\n";
      await page.getByRole("textbox", { name: "YAML" }).fill(first + rest);
      await click(page, "Review changes");
    };
    const ports = "kind: Service\nmetadata: {name: a}\nspec:\n  ports:\n";
    await click(page, "Create from YAML");
    for (const [before, line, message] of [
      ["", "kind: Nothing", /no kind "Nothing"/],
      ["", "kind: a: b", /mapping/],
      [ports, "  - port: eighty", /cannot unmarshal/],
      [`${ports}  - {name: a, port: 1}\n`, "  - {name: b, port: 99999}", /65535/],
    ]) {
      await review(`${before}${line}\n`);
      await assertMarked(page, line, message);
    }
    await review("kind: ConfigMap\nmetadata: {name: settings, namespace: fresh}\ndata: {color: teal}");
    await sees(page, "checked only when they are created");
    assert.doesNotMatch(skiff("get", "namespaces"), /fresh/);
    await click(page, "Create");
    await click(page, "ConfigMap fresh/settings", "link");
    await sees(page.getByRole("region", { name: "Data" }), "teal");
  },

  async "a CronJob runs now, and its log is wrapped and downloaded whole"({ page }) {
    const { spec } = pod("report", shell("echo first; seq 2000; seq -s, 900"), { restartPolicy: "Never" });
    apply(
      manifest("batch/v1", "CronJob", "report", {
        spec: { schedule: "@yearly", suspend: true, jobTemplate: { spec: { template: { spec } } } },
      }),
    );
    await page.goto("/objects/cronjobs.batch/default/report");
    await act(page, "Run now");
    await sees(page.getByRole("region", { name: "Status" }), /^Complete$/);
    await click(page, "Logs", "link");
    await page.getByLabel("Wrap").check();
    await sees(page, "899,900");
    assert.ok(await page.locator(".log").evaluate((log) => log.scrollWidth === log.clientWidth));
    const [download] = await Promise.all([page.waitForEvent("download"), click(page, "Download")]);
    assert.match(readFileSync(await download.path(), "utf8"), /^\S+ first\n.*899,900\n$/s);
    skiff("delete", "cronjob/report");
  },

  async "cordon and uncordon"({ page }) {
    await page.goto("/objects/nodes/-/node-1");
    await act(page, "Cordon");
    await sees(page, "SchedulingDisabled");
    await sees(page.getByRole("region", { name: "Scheduling" }), "unschedulable:NoSchedule");
    await sees(page, "OS image");
    await act(page, "Uncordon");
    await eventually(() => assert.equal(field("node/node-1", ".spec.unschedulable"), ""));
  },

  async "a drain asks before it loses a pod, and waits for disruption budgets"({ page }) {
    const spec = { minAvailable: 1, selector: { matchLabels: { app: "web" } } };
    apply(pod("bare", {}, { nodeName: "node-1" }), manifest("policy/v1", "PodDisruptionBudget", "web", { spec }));
    apply(deployment("pinned", 1, {}, { nodeName: "node-1" }));
    rolledOut("pinned");
    await act(page, "Drain");
    await sees(page.getByRole("alert"), "default/bare");
    assert.equal(field("node/node-1", ".spec.unschedulable"), "");
    await page.getByLabel("without a controller").check();
    await click(page.getByRole("dialog"), "Drain");
    await sees(page.getByRole("dialog").locator("pre"), "disruption budget");
    // The drain continues after a lost request.
    const lost = page.waitForEvent("requestfailed", (request) => request.postDataJSON()?.action === "drain");
    await page.route("**/api/call", (route) => route.abort());
    await lost;
    await page.unroute("**/api/call");
    skiff("delete", "pdb/web");
    const outcome = page.getByRole("dialog").getByText(/is drained|is not running/);
    assert.equal(await outcome.innerText(), "The node is drained.");
    await eventually(() =>
      assert.match(skiff("get", "pods", "-o=name", "--field-selector=spec.nodeName=node-1"), /^pod\/pinned-\S+\n$/),
    );
  },

  async "deleting a Job also deletes its pods"({ page }) {
    apply(
      manifest("batch/v1", "Job", "task", {
        spec: { template: { spec: pod("task", {}, { restartPolicy: "Never" }).spec } },
      }),
    );
    await page.goto("/objects/jobs.batch/default/task");
    await page.getByRole("region", { name: "Pods" }).waitFor();
    await act(page, "Delete");
    await sees(page, "This object was deleted");
    await eventually(() => assert.equal(skiff("get", "jobs,pods", "-o=name", "-l=job-name=task"), ""));
  },
});
