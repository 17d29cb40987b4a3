#!/usr/bin/env python3
"""What clients get wrong, on the wire: `bad_input.py HOST TLS_FOLDER`. Each gets the answer that
Kubernetes would give, and the server goes on for all others. A line for each that is right."""
import base64, http.client, json, os, socket, ssl, subprocess, sys, time, traceback

HOST, FOLDER = sys.argv[1:]
PORT = 6443
MAPS = "/api/v1/namespaces/default/configmaps"
SLICE = 1 << 20


def trust(certificate=True):
    context = ssl.create_default_context(cafile=os.path.join(FOLDER, "cluster-ca.crt"))
    if certificate:
        context.load_cert_chain(os.path.join(FOLDER, "admin.crt"), os.path.join(FOLDER, "admin.key"))
    return context


def ask(method, path, body=None, kind="application/json", **headers):
    """The code and the Status, or the text if there is none."""
    link = http.client.HTTPSConnection(HOST, PORT, context=trust("Authorization" not in headers), timeout=30)
    link.request(method, path, body, {**({"Content-Type": kind} if body is not None else {}), **headers})
    answer = link.getresponse()
    text = answer.read().decode()
    link.close()
    try:
        return answer.status, json.loads(text)
    except ValueError:
        return answer.status, text


def line():
    return trust().wrap_socket(socket.create_connection((HOST, PORT), timeout=30), server_hostname=HOST)


def expect(answer, code, reason, words=""):
    found, status = answer
    assert found == code and status["reason"] == reason and words in status["message"], answer


def config_map(name, **more):
    return json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, **more})


def broken_json():
    expect(ask("POST", MAPS, '{"metadata": '), 400, "BadRequest")


def broken_yaml():
    expect(ask("POST", MAPS, "metadata: [", "application/yaml"), 400, "BadRequest")


def body_of_100_megabytes():
    link = line()
    link.sendall(f"POST {MAPS} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
    piece = f"{SLICE:x}\r\n".encode() + b" " * SLICE + b"\r\n"
    for _ in range(100):
        link.sendall(piece)
    link.sendall(b"0\r\n\r\n")
    answer = http.client.HTTPResponse(link)
    answer.begin()
    expect((answer.status, json.loads(answer.read())), 413, "RequestEntityTooLarge")


def ten_thousand_brackets():
    deep = "[" * 10_000 + "]" * 10_000
    expect(ask("POST", MAPS, config_map("deep")[:-1] + f', "data": {deep}}}'), 400, "BadRequest")
    expect(ask("POST", MAPS, f"data: {deep}", "application/yaml"), 400, "BadRequest")


def a_key_twice():
    twice = config_map("twice")[:-1] + ', "data": {"k": "1", "k": "2"}}'
    expect(ask("POST", MAPS + "?fieldValidation=Strict", twice), 400, "BadRequest", 'duplicate field "data.k"')


def a_strange_content_type():
    expect(ask("POST", MAPS, "x", "text/html"), 415, "UnsupportedMediaType")
    expect(ask("PATCH", MAPS + "/kube-root-ca.crt", "{}", "application/json"), 415, "UnsupportedMediaType")


def a_group_that_is_not_there():
    expect(ask("GET", "/apis/none.example/v1/things"), 404, "NotFound")


def what_never_changes():
    assert ask("POST", MAPS, config_map("fixed", immutable=True, data={"k": "1"}))[0] == 201
    patch = ask("PATCH", MAPS + "/fixed", '{"data": {"k": "2"}}', "application/merge-patch+json")
    expect(patch, 422, "Invalid", "field is immutable when `immutable` is set")


def a_watch_that_nobody_reads():
    link = line()
    link.sendall(f"GET {MAPS}?watch=1 HTTP/1.1\r\nHost: x\r\n\r\n".encode())
    assert ask("POST", MAPS, config_map("busy"))[0] == 201
    for turn in range(200):
        patch = json.dumps({"data": {"k": str(turn) + "x" * 100_000}})
        assert ask("PATCH", MAPS + "/busy", patch, "application/merge-patch+json")[0] == 200
    link.close()


def a_client_that_goes_away():
    for part in (f"POST {MAPS} HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{{", f"GET {MAPS}?watch=1 HT"):
        link = line()
        link.sendall(part.encode())
        link.close()


def two_lengths():
    link = line()
    link.sendall(f"POST {MAPS} HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\n{{}}".encode())
    assert link.recv(4096).startswith(b"HTTP/1.1 400"), "two lengths are taken"


def encoded(part):
    return base64.urlsafe_b64encode(part if isinstance(part, bytes) else json.dumps(part).encode()).rstrip(b"=").decode()


def signed(head, claims, key):
    """With openssl, whose signature is a sequence of two numbers."""
    text = f"{encoded(head)}.{encoded(claims)}"
    der = subprocess.run(["openssl", "dgst", "-sha256", "-sign", key], input=text.encode(), capture_output=True, check=True).stdout
    first = der[4 : 4 + der[3]]
    second = der[4 + der[3] + 2 :]
    signature = b"".join(number.lstrip(b"\0").rjust(32, b"\0") for number in (first, second))
    return f"{text}.{encoded(signature)}"


def tokens_that_prove_nothing():
    account = "/api/v1/namespaces/default/serviceaccounts/default"
    code, made = ask("POST", account + "/token", '{"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}')
    assert code == 201, made
    good = made["status"]["token"]
    head, claims = (json.loads(base64.urlsafe_b64decode(part + "==")) for part in good.split(".")[:2])
    own, now = os.path.join(FOLDER, "service-account.key"), int(time.time())
    other = os.path.join(FOLDER, "admin.key")

    def who(token):
        review = "/apis/authentication.k8s.io/v1/selfsubjectreviews"
        return ask("POST", review, '{"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}',
                   Authorization=f"Bearer {token}")
    # First that good ones are taken: the others must be refused for what is wrong with them.
    assert who(good)[0] == 201
    assert who(signed(head, claims, own))[0] == 201, "the test's own signature"
    bad = {
        "alg none": f"{encoded({**head, 'alg': 'none'})}.{good.split('.')[1]}.",
        "another key": signed(head, claims, other),
        "another issuer": signed(head, {**claims, "iss": "https://elsewhere.example"}, own),
        "expired": signed(head, {**claims, "iat": now - 7200, "nbf": now - 7200, "exp": now - 3600}, own),
        "not yet valid": signed(head, {**claims, "nbf": now + 3600, "exp": now + 7200}, own),
        "another audience": signed(head, {**claims, "aud": ["elsewhere"]}, own),
        "no token": "x",
    }
    for name, token in bad.items():
        code, status = who(token)
        assert (code, status["reason"]) == (401, "Unauthorized"), (name, status)


CASES = [
    broken_json, broken_yaml, body_of_100_megabytes, ten_thousand_brackets, a_key_twice, a_strange_content_type,
    a_group_that_is_not_there, what_never_changes, a_watch_that_nobody_reads, a_client_that_goes_away, two_lengths,
    tokens_that_prove_nothing,
]

failed = 0
for case in CASES:
    try:
        case()
        assert ask("GET", "/readyz") == (200, "ok"), "the server has had enough"
        print("passed:", case.__name__, flush=True)
    except Exception:
        failed += 1
        print("FAILED:", case.__name__, traceback.format_exc(), flush=True)
sys.exit(failed > 0)
