import assert from "node:assert/strict";
import { apply, deployment, manifest, pod, rolledOut, skiff } from "../scripts/harness.mjs";
import { click, eventually, hasCount, sees, suite } from "./suite.mjs";

const field = (object, path) => skiff("get", object, `-o=jsonpath={${path}}`);

/** Clicks an action, and its confirmation. */
async function act(page, verb, prepare = () => {}) {
  await click(page, verb);
  await prepare(page.getByRole("dialog"));
  await click(page.getByRole("dialog"), verb);
}

async function edit(page, from, to) {
  const editor = page.getByRole("textbox", { name: "YAML" });
  await editor.fill((await editor.inputValue()).replace(from, to));
  await click(page, "Review changes");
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
    await sees(page.getByRole("alert"), "must be greater than or equal to 0");
    await edit(page, "replicas: -1", "replica: 1");
    await sees(page.getByRole("alert"), 'unknown field "spec.replica"');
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
    assert.match(await page.getByRole("textbox", { name: "YAML" }).inputValue(), /replicas: 3/);
    assert.equal(field("deployment/web", ".spec.replicas"), "1");
    await click(page, "Cancel");
  },

  async "cordon and uncordon"({ page }) {
    await page.goto("/objects/nodes/-/node-1");
    await act(page, "Cordon");
    await sees(page, "SchedulingDisabled");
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
    skiff("delete", "pdb/web");
    await sees(page, "The node is drained.");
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
