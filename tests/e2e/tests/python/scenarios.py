#!/usr/bin/env python3
"""The Kubernetes client from PyPI against a cluster: `scenarios.py KUBECONFIG IMAGE`.

Each scenario is a function, and uses a part of the library as its own examples do. What a scenario
expects is what any Kubernetes answers. A line of output for each that passes.
"""
import sys, tempfile, threading, time, traceback

from kubernetes import client, config, dynamic, utils, watch
from kubernetes.client.rest import ApiException
from kubernetes.leaderelection import electionconfig, leaderelection
from kubernetes.leaderelection.resourcelock.leaselock import LeaseLock
from kubernetes.stream import portforward, stream

SPACE = "python"
SOON = 60
KUBECONFIG, IMAGE = sys.argv[1:]

config.load_kube_config(KUBECONFIG)
core, apps, batch = client.CoreV1Api(), client.AppsV1Api(), client.BatchV1Api()


def refused(code, call, *args, **named):
    """What the API says when it refuses."""
    try:
        call(*args, **named)
    except ApiException as refusal:
        assert refusal.status == code, refusal
        return refusal.body if isinstance(refusal.body, str) else (refusal.body or b"").decode()
    raise AssertionError(f"{call.__name__} should be refused with {code}")


def eventually(look):
    end = time.monotonic() + SOON
    while not look():
        assert time.monotonic() < end, f"{look.__name__}: not in time"
        time.sleep(0.05)


def meta(name, **more):
    return client.V1ObjectMeta(name=name, **more)


def version():
    assert client.VersionApi().get_code().major == "1"


def namespace_with_its_account():
    core.create_namespace(client.V1Namespace(metadata=meta(SPACE)))
    eventually(lambda: core.list_namespaced_service_account(SPACE).items)


def config_map_from_birth_to_death():
    made = core.create_namespaced_config_map(SPACE, client.V1ConfigMap(metadata=meta("a"), data={"k": "1"}))
    made.data["k"] = "2"
    assert core.replace_namespaced_config_map("a", SPACE, made).data == {"k": "2"}
    assert "object has been modified" in refused(409, core.replace_namespaced_config_map, "a", SPACE, made)
    patched = core.patch_namespaced_config_map("a", SPACE, {"data": {"k": None, "l": "3"}})
    assert patched.data == {"l": "3"}
    core.delete_namespaced_config_map("a", SPACE)
    assert '"reason":"NotFound"' in refused(404, core.read_namespaced_config_map, "a", SPACE).replace(": ", ":")


def deleted_service_is_told_whole():
    ports = [client.V1ServicePort(port=80)]
    core.create_namespaced_service(SPACE, client.V1Service(metadata=meta("told"), spec=client.V1ServiceSpec(ports=ports)))
    assert core.delete_namespaced_service("told", SPACE).metadata.name == "told"


def secret_of_plain_text():
    secret = client.V1Secret(metadata=meta("s"), string_data={"user": "admin"})
    core.create_namespaced_secret(SPACE, secret)
    assert core.read_namespaced_secret("s", SPACE).data == {"user": "YWRtaW4="}


def pages_and_selectors():
    for number in range(5):
        labels = {"page": "yes", "odd": str(number % 2)}
        core.create_namespaced_config_map(SPACE, client.V1ConfigMap(metadata=meta(f"p{number}", labels=labels)))
    page, seen = core.list_namespaced_config_map(SPACE, label_selector="page=yes", limit=2), []
    while True:
        seen += [item.metadata.name for item in page.items]
        if not page.metadata._continue:
            break
        page = core.list_namespaced_config_map(SPACE, label_selector="page=yes", limit=2, _continue=page.metadata._continue)
    assert seen == [f"p{number}" for number in range(5)], seen
    odd = core.list_namespaced_config_map(SPACE, label_selector="odd in (1)", field_selector="metadata.name!=p1")
    assert [item.metadata.name for item in odd.items] == ["p3"]


def large_answers_come_compressed():
    data = {"text": "skiff " * 50_000}
    core.create_namespaced_config_map(SPACE, client.V1ConfigMap(metadata=meta("large"), data=data))
    asking = client.ApiClient(header_name="Accept-Encoding", header_value="gzip")
    listed = client.CoreV1Api(asking).list_namespaced_config_map(SPACE, field_selector="metadata.name=large")
    assert [item.data for item in listed.items] == [data]
    # The library unpacks in silence; its connections tell what came.
    for name, encoding in [("large", "gzip"), ("p1", None)]:
        url = f"{asking.configuration.host}/api/v1/namespaces/{SPACE}/configmaps/{name}"
        answer = asking.rest_client.pool_manager.request("GET", url, headers={"Accept-Encoding": "gzip"})
        assert (answer.status, answer.headers.get("Content-Encoding")) == (200, encoding), answer.headers


def trial_without_effect():
    core.create_namespaced_config_map(SPACE, client.V1ConfigMap(metadata=meta("dry")), dry_run="All")
    refused(404, core.read_namespaced_config_map, "dry", SPACE)


def unknown_fields_are_refused_when_asked():
    # The typed client has no room for such a field.
    maps = dynamic.DynamicClient(client.ApiClient()).resources.get(api_version="v1", kind="ConfigMap")
    body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "odd"}, "dta": {}}
    strict = [("fieldValidation", "Strict")]
    told = refused(400, maps.create, body=body, namespace=SPACE, query_params=strict)
    assert 'unknown field \\"dta\\"' in told, told


def deployment_comes_up_under_a_watch():
    container = client.V1Container(name="main", image=IMAGE, ports=[client.V1ContainerPort(container_port=8080)])
    template = client.V1PodTemplateSpec(
        metadata=client.V1ObjectMeta(labels={"app": "web"}),
        spec=client.V1PodSpec(containers=[container], termination_grace_period_seconds=1))
    spec = client.V1DeploymentSpec(replicas=1, template=template, selector={"matchLabels": {"app": "web"}})
    apps.create_namespaced_deployment(SPACE, client.V1Deployment(metadata=meta("web"), spec=spec))
    follow = watch.Watch()
    for event in follow.stream(apps.list_namespaced_deployment, SPACE, timeout_seconds=SOON):
        if event["object"].status.available_replicas:
            follow.stop()
            return
    raise AssertionError("no replica is available")


def the_pod():
    pods = core.list_namespaced_pod(SPACE, label_selector="app=web").items
    return next(pod.metadata.name for pod in pods if pod.status.phase == "Running" and not pod.metadata.deletion_timestamp)


def scale_has_its_own_door():
    apps.patch_namespaced_deployment_scale("web", SPACE, {"spec": {"replicas": 2}})
    eventually(lambda: (apps.read_namespaced_deployment_status("web", SPACE).status.ready_replicas or 0) == 2)
    apps.patch_namespaced_deployment_scale("web", SPACE, {"spec": {"replicas": 1}})
    eventually(lambda: len(core.list_namespaced_pod(SPACE, label_selector="app=web").items) == 1)


def log_whole_and_followed():
    assert core.read_namespaced_pod_log(the_pod(), SPACE).startswith("serving version 1 on 8080")
    follow = watch.Watch()
    for line in follow.stream(core.read_namespaced_pod_log, the_pod(), SPACE):
        assert line.startswith("serving version 1"), line
        follow.stop()
        return


def command_in_a_container():
    said = stream(core.connect_get_namespaced_pod_exec, the_pod(), SPACE, command=["sh", "-c", "echo out; echo err >&2"],
                  stderr=True, stdin=False, stdout=True, tty=False)
    assert sorted(said.split()) == ["err", "out"], said


def shell_with_input_and_exit_code():
    shell = stream(core.connect_get_namespaced_pod_exec, the_pod(), SPACE, command=["sh"], stderr=True, stdin=True,
                   stdout=True, tty=False, _preload_content=False)
    shell.write_stdin("echo sum $((20 + 22))\n")
    assert shell.readline_stdout(timeout=SOON) == "sum 42"
    shell.write_stdin("exit 7\n")
    shell.run_forever(timeout=SOON)
    assert shell.returncode == 7, shell.returncode


def port_of_a_pod():
    forwarded = portforward(core.connect_get_namespaced_pod_portforward, the_pod(), SPACE, ports="8080")
    socket = forwarded.socket(8080)
    socket.setblocking(True)
    socket.sendall(b"GET / HTTP/1.0\r\n\r\n")
    page = b""
    while piece := socket.recv(4096):
        page += piece
    assert b"200 OK" in page and b"version 1" in page, page
    assert forwarded.error(8080) is None


def service_through_the_proxy():
    port = client.V1ServicePort(port=80, target_port=8080)
    spec = client.V1ServiceSpec(selector={"app": "web"}, ports=[port])
    core.create_namespaced_service(SPACE, client.V1Service(metadata=meta("web"), spec=spec))

    def answers():
        try:
            return "version 1" in core.connect_get_namespaced_service_proxy("web:80", SPACE)
        except ApiException:
            return False
    eventually(answers)


def job_runs_to_its_end():
    container = client.V1Container(name="main", image=IMAGE, command=["true"])
    pod = client.V1PodTemplateSpec(spec=client.V1PodSpec(containers=[container], restart_policy="Never"))
    batch.create_namespaced_job(SPACE, client.V1Job(metadata=meta("once"), spec=client.V1JobSpec(template=pod)))
    eventually(lambda: batch.read_namespaced_job_status("once", SPACE).status.succeeded)
    batch.delete_namespaced_job("once", SPACE, propagation_policy="Foreground")
    eventually(lambda: not core.list_namespaced_pod(SPACE, label_selector="job-name=once").items)


def custom_resources():
    schema = {"openAPIV3Schema": {"type": "object", "properties": {
        "spec": {"type": "object", "properties": {"size": {"type": "integer"}}}}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    names = {"plural": "widgets", "singular": "widget", "kind": "Widget"}
    client.ApiextensionsV1Api().create_custom_resource_definition({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.python.example"},
        "spec": {"group": "python.example", "scope": "Namespaced", "names": names, "versions": [version]}})
    custom, place = client.CustomObjectsApi(), ("python.example", "v1", SPACE, "widgets")
    widget = {"apiVersion": "python.example/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {"size": 3}}

    def made():
        try:
            return custom.create_namespaced_custom_object(*place, widget)
        except ApiException as refusal:
            assert refusal.status == 404, refusal
    eventually(made)
    patched = custom.patch_namespaced_custom_object(*place, "w", {"spec": {"size": 4}})
    assert patched["spec"]["size"] == 4
    assert "must be of type integer" in refused(422, custom.patch_namespaced_custom_object, *place, "w", {"spec": {"size": "x"}})


def dynamic_client():
    anything = dynamic.DynamicClient(client.ApiClient())
    widgets = anything.resources.get(api_version="python.example/v1", kind="Widget")
    assert widgets.get(name="w", namespace=SPACE).spec.size == 4
    services = anything.resources.get(api_version="v1", kind="Service")
    assert [one.metadata.name for one in services.get(namespace=SPACE).items] == ["web"]
    for event in services.watch(namespace=SPACE, timeout=1):
        assert (event["type"], event["object"].metadata.name) == ("ADDED", "web")


def server_side_apply():
    maps = dynamic.DynamicClient(client.ApiClient()).resources.get(api_version="v1", kind="ConfigMap")
    wanted = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "applied"}, "data": {"k": "1"}}
    maps.server_side_apply(body=wanted, namespace=SPACE, name="applied", field_manager="one")
    wanted["data"]["k"] = "2"
    try:
        maps.server_side_apply(body=wanted, namespace=SPACE, name="applied", field_manager="two")
        raise AssertionError("there should be a conflict")
    except dynamic.exceptions.ConflictError as conflict:
        assert 'conflict with \\"one\\"' in conflict.body, conflict.body
    forced = maps.server_side_apply(body=wanted, namespace=SPACE, name="applied", field_manager="two", force_conflicts=True)
    assert forced.data.k == "2"


def objects_from_a_file():
    text = "".join(f"---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: file-{name}}}\n" for name in "ab")
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        file.write(text)
        file.flush()
        utils.create_from_yaml(client.ApiClient(), file.name, namespace=SPACE)
        told = None
        try:
            utils.create_from_yaml(client.ApiClient(), file.name, namespace=SPACE)
        except utils.FailToCreateError as failed:
            told = str(failed)
    assert told and "AlreadyExists" in told, told


def what_one_may():
    access = client.AuthorizationV1Api()
    asked = {"resourceAttributes": {"verb": "delete", "resource": "nodes"}}
    assert access.create_self_subject_access_review({"spec": asked}).status.allowed
    robot = {"spec": {**asked, "user": "system:serviceaccount:python:default"}}
    assert not access.create_subject_access_review(robot).status.allowed


def token_of_an_account():
    made = core.create_namespaced_service_account_token("default", SPACE, {"spec": {"expirationSeconds": 600}})
    own = client.Configuration.get_default_copy()
    own.cert_file = own.key_file = None
    own.api_key = {"authorization": f"Bearer {made.status.token}"}
    own.api_key_prefix = {}
    robot = client.ApiClient(own)
    review = client.AuthenticationV1Api(robot).create_self_subject_review({})
    assert review.status.user_info.username == "system:serviceaccount:python:default"
    assert "cannot list resource" in refused(403, client.CoreV1Api(robot).list_namespaced_pod, SPACE)


def leader_election():
    leads = threading.Event()
    lock = LeaseLock("election", SPACE, "candidate-1")
    election = electionconfig.Config(lock, lease_duration=17, renew_deadline=15, retry_period=5,
                                     onstarted_leading=leads.set, onstopped_leading=None)
    threading.Thread(target=leaderelection.LeaderElection(election).run, daemon=True).start()
    assert leads.wait(SOON), "nobody leads"
    lease = client.CoordinationV1Api().read_namespaced_lease("election", SPACE)
    assert lease.spec.holder_identity == "candidate-1", lease


def eviction():
    name = the_pod()
    body = client.V1Eviction(metadata=meta(name, namespace=SPACE))
    core.create_namespaced_pod_eviction(name, SPACE, body)
    eventually(lambda: name not in [pod.metadata.name for pod in core.list_namespaced_pod(SPACE).items])


def what_happened():
    reasons = {event.reason for event in core.list_namespaced_event(SPACE).items}
    assert {"Scheduled", "Started", "ScalingReplicaSet"} <= reasons, reasons


def all_goes_with_the_namespace():
    core.delete_namespace(SPACE)
    eventually(lambda: SPACE not in [one.metadata.name for one in core.list_namespace().items])


SCENARIOS = [
    version, namespace_with_its_account, config_map_from_birth_to_death, secret_of_plain_text, pages_and_selectors,
    deleted_service_is_told_whole, large_answers_come_compressed,
    trial_without_effect, unknown_fields_are_refused_when_asked, deployment_comes_up_under_a_watch,
    scale_has_its_own_door, log_whole_and_followed, command_in_a_container, shell_with_input_and_exit_code,
    port_of_a_pod, service_through_the_proxy, job_runs_to_its_end, custom_resources, dynamic_client, server_side_apply,
    objects_from_a_file, what_one_may, token_of_an_account, leader_election, eviction, what_happened,
    all_goes_with_the_namespace,
]

failed = 0
for scenario in SCENARIOS:
    try:
        scenario()
        print("passed:", scenario.__name__, flush=True)
    except Exception:
        failed += 1
        print("FAILED:", scenario.__name__, traceback.format_exc(), flush=True)
sys.exit(failed > 0)
