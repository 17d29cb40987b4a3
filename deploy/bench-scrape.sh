# Sourced by bench.sh: how long a node with 110 pods takes to respond to a scrape with a service account token.
# The time runs from the end of the TLS handshake to the last byte, because Prometheus reuses its connections.
# Over HTTP/2, curl 7.88 often returns only 200 ms after its start, however fast the server is.

server
started
python3 deploy/demo/image.py "$work/images" >/dev/null
image import "$work/images/demo-web-1.tar" >/dev/null
host "$bin" create -f - >/dev/null <<'YAML'
apiVersion: apps/v1
kind: Deployment
metadata: {name: scraped}
spec:
  replicas: 110
  selector: {matchLabels: {app: scraped}}
  template:
    metadata: {labels: {app: scraped}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: c
        image: skiff.local/demo-web:1
        resources: {requests: {cpu: 1m, memory: 4Mi}, limits: {cpu: 500m, memory: 64Mi}}
        readinessProbe: {tcpSocket: {port: 8080}}
YAML
host "$bin" rollout status deployment/scraped --timeout 300s >/dev/null
host "$bin" create clusterrolebinding scraper --clusterrole system:monitoring --serviceaccount default:default >/dev/null
token=$(host "$bin" create token default)
sleep 5
for path in /metrics/cadvisor /metrics /metrics/probes; do
    times=""
    for n in $(seq 6); do
        took=$(host curl -sSf --http1.1 --noproxy '*' --max-time 30 --cacert "$work/data/tls/cluster-ca.crt" -H "Authorization: Bearer $token" \
            -o "$work/page" -w '%{time_appconnect} %{time_total}' "https://198.18.255.2:10250$path" |
            awk '{printf "%.1f", ($2 - $1) * 1000}')
        # The first run warms caches and is not counted.
        [ "$n" -eq 1 ] || times="$times $took"
    done
    row "$path with 110 pods, ms" "$(tr ' ' '\n' <<<"$times" | grep . | median) of$times"
    row "$path: samples, and size in KiB" "$(grep -cv '^#' "$work/page") $(($(stat -c %s "$work/page") / 1024))"
done
stop; clean
