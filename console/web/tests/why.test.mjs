// Plants faults in a real cluster. `skiff why` and the page must both name the cause and the fix.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import {
  apply,
  deployment,
  gateway,
  httpRoute,
  ingress,
  manifest,
  pod,
  rolledOut,
  SKIFF,
  service,
  shell,
  skiff,
} from "../scripts/harness.mjs";
import { eventually, sees, suite } from "./suite.mjs";

const claim = (name, spec) =>
  manifest("v1", "PersistentVolumeClaim", name, {
    spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Mi" } }, ...spec },
  });
const mounts = (claimName) => ({ volumes: [{ name: "data", persistentVolumeClaim: { claimName } }] });
const probe = { httpGet: { port: 9 }, periodSeconds: 1, failureThreshold: 1 };

apply(
  deployment("healthy", 1),
  deployment("stuck", 1),
  pod("huge", { resources: { requests: { cpu: "900" } } }),
  pod("picky", {}, { nodeSelector: { "kubernetes.io/os": "plan9" } }),
  pod("imageless", { image: "skiff.local/none:1" }),
  pod("crashing", shell("echo cannot open database; exit 7")),
  pod("hungry", {
    ...shell("dd if=/dev/zero of=/dev/null bs=200M count=1"),
    resources: { limits: { memory: "24Mi" } },
  }),
  pod("unconfigured", { envFrom: [{ configMapRef: { name: "absent" } }] }),
  pod(
    "unmounted",
    {},
    {
      volumes: [{ name: "keys", secret: { secretName: "absent" } }],
      containers: [
        { name: "app", image: "skiff.local/demo-web:1", volumeMounts: [{ name: "keys", mountPath: "/keys" }] },
      ],
    },
  ),
  pod("unready", { readinessProbe: probe }),
  pod("unhealthy", { livenessProbe: probe }),
  pod("homeless", {}, mounts("classless")),
  claim("classless", { storageClassName: "fast" }),
  service("typo", { selector: { app: "healty" } }),
  service("unready"),
  service("portless", { selector: { app: "healthy" }, ports: [{ port: 80, targetPort: "http" }] }),
  service("foreign", { type: "LoadBalancer", loadBalancerClass: "a.test/other", selector: { app: "healthy" } }),
  service("occupied", {
    type: "LoadBalancer",
    selector: { app: "healthy" },
    ports: [{ port: 6443, targetPort: 8080 }],
  }),
  ingress("nowhere", "nowhere.test"),
  gateway("edge"),
  gateway("keyless", { protocol: "HTTPS", port: 8443, tls: { certificateRefs: [{ name: "absent" }] } }),
  httpRoute("nowhere", "lost.test", "edge"),
  httpRoute("unready", "unready.test", "edge"),
  manifest("batch/v1", "Job", "failing", {
    spec: { backoffLimit: 0, template: { spec: pod("job", shell("exit 2"), { restartPolicy: "Never" }).spec } },
  }),
  manifest("v1", "Namespace", "leaving"),
  manifest("v1", "ConfigMap", "held", {}, { namespace: "leaving", finalizers: ["a.test/cleanup"] }),
  manifest("v1", "Namespace", "limited"),
  manifest("v1", "ResourceQuota", "none", { spec: { hard: { pods: "0" } } }, { namespace: "limited" }),
  { ...deployment("rejected", 1), metadata: { name: "rejected", namespace: "limited" } },
  manifest("v1", "Node", "silent"),
);
skiff("delete", "namespace/leaving", "--wait=false");
rolledOut("stuck");
apply(deployment("stuck", 1, { image: "skiff.local/none:2" }));

/** The object, and what its explanation must contain, in order. */
const CASES = {
  "default Pod huge": [
    "cannot be scheduled",
    "requests 900 of cpu. The largest node, node-1, has only",
    "Lower the pod's requests",
  ],
  "default Pod picky": ["cannot be scheduled", "Node node-1 has kubernetes.io/os=linux", "Label a node"],
  "default Pod imageless": ["cannot get the image skiff.local/none:1", "skiff image import"],
  "default Pod crashing": ["exits with code 7", "cannot open database", "Correct the error"],
  "default Pod hungry": ["memory", "The memory limit is 24Mi", "Raise resources.limits.memory"],
  "default Pod unconfigured": ["cannot configure its container app", "absent", "Create"],
  "default Pod unmounted": ["cannot mount a volume", "absent", "Create"],
  "default Pod unready": ["fails the readiness probe", "refused", "Check that readinessProbe"],
  "default Pod unhealthy": ["fails its liveness probe", "Check the port and path of livenessProbe"],
  "default Pod homeless": [
    "without its volumes",
    "because PersistentVolumeClaim classless",
    "StorageClass fast, which does not exist",
  ],
  "default PersistentVolumeClaim classless": [
    "StorageClass fast, which does not exist",
    "skiff-local",
    "Create that StorageClass",
  ],
  "default Deployment stuck": ["is stuck in a rollout", "because Pod stuck-", "skiff.local/none:2"],
  "limited Deployment rejected": ["cannot create its pods", "exceeded quota", "Raise the ResourceQuota"],
  "default Job failing": ["has failed", "because Pod failing-", "exits with code 2"],
  "default Service typo": ["selects no pods", "app=healty", "app=healthy", "Make the selector match"],
  "default Service unready": ["has no ready endpoints", "because Pod unready fails the readiness probe"],
  "default Service portless": ["has the targetPort http, which none of its pods has", "Use a port name"],
  "default Service foreign": ["has no external address", "a.test/other", "Install the controller"],
  "default Service occupied": ["has no external address", "6443", "Use another port"],
  "default Ingress nowhere": ["routes to the Service nowhere, which does not exist", "Create the Service"],
  "default Gateway keyless": ["has a listener, main, that is not served", "default/absent", "Create the TLS Secret"],
  "default HTTPRoute nowhere": ["has an invalid reference", "default/nowhere does not exist", "Create the Service"],
  "- Namespace leaving": [
    "cannot be deleted until it is empty",
    "because ConfigMap held",
    "a.test/cleanup",
    "metadata.finalizers",
  ],
  "- Node silent": ["has stopped reporting", "Check that the host is on"],
};

function assertInOrder(text, parts) {
  parts.reduce((from, part) => {
    const at = text.indexOf(part, from);
    assert.ok(at >= 0, `${part}\nis not in its place in:\n${text}`);
    return at;
  }, 0);
}

function why(...args) {
  return spawnSync(SKIFF, ["why", ...args], { encoding: "utf8" });
}

/** The overview lists a cause only as a part of the problem that it causes, and the reverse. */
const LISTED_AS = {
  "default PersistentVolumeClaim classless": "Pod homeless",
  "default Service unready": "Pod unready",
};

const steps = Object.entries(CASES).map(([object, parts]) => [
  object,
  async ({ page }) => {
    const [namespace, kind, name] = object.split(" ");
    await eventually(() => {
      const { stdout, status } = why(`--namespace=${namespace}`, `${kind}/${name}`);
      assertInOrder(stdout, parts);
      assert.equal(status, 1);
    });
    await page.goto("/");
    await page.locator("a.problem", { hasText: new RegExp(`^${LISTED_AS[object] ?? `${kind} ${name}`} `) }).click();
    if (LISTED_AS[object]) await page.goto(`/objects/${kind.toLowerCase()}s/${namespace}/${name}`);
    await eventually(async () => assertInOrder((await page.locator(".chain").allInnerTexts()).join(), parts));
  },
]);

suite("why", {
  ...Object.fromEntries(steps),

  async "a Gateway leads through its route to the pods"() {
    const parts = ["because HTTPRoute unready", "because Service unready", "because Pod unready"];
    await eventually(() => assertInOrder(why("gateway/edge").stdout, parts));
  },

  async "a healthy object has no problem, and a fix clears one"({ page }) {
    assert.deepEqual((({ stdout, status }) => [stdout, status])(why("deployment", "healthy")), [
      "Deployment healthy has no problem.\n",
      0,
    ]);
    assert.equal(JSON.parse(why("service/typo", "-o=json").stdout).summary, "selects no pods");
    assert.match(why("pod/absent").stderr, /NotFound/);
    await page.goto("/objects/services/default/typo");
    await sees(page, "selects no pods");
    apply(service("typo", { selector: { app: "healthy" } }));
    await sees(page, "No problems found.");
  },
});
