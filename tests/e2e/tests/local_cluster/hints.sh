# shellcheck shell=bash disable=SC2154 # scenarios.sh sources this file.
# The advice of `why`, `trace` and `status` in a local cluster.
echo nobody:100000:65536 >ids
site=$(mktemp -d -p /tmp)
trap 'rm -r "$site"' EXIT
echo page >"$site/index.html"
skiff cluster create dev --agents 1 --port 8080:80 --port 8081:30080 2>~/output
skiff image import images/demo-web-1.tar

pod() { # NAME POD_FIELDS CONTAINER_FIELDS
    skiff apply -f - <<<"{apiVersion: v1, kind: Pod, metadata: {name: $1, labels: {app: $1}}, spec: {$2
        nodeSelector: {kubernetes.io/hostname: ${node:-server-1}}, containers: [{name: c, image: '$image', ${3:-}}]}}"
}
volume() { pod "$1" "volumes: [{name: v, hostPath: {path: $2, type: '$3'}}]," 'volumeMounts: [{name: v, mountPath: /v}]'; }
node=agent-1 pod web ''
volume absent "$site/index.html" File
volume nested "$site/nested" DirectoryOrCreate
volume empty "$site" ''
volume shared "/host$site" Directory
volume logs /var/log Directory
pod user 'securityContext: {runAsUser: 1000680000},'
pod port '' 'ports: [{containerPort: 8080, hostPort: 80}]'
skiff create service nodeport web --tcp 80:8080 --node-port 30080
skiff patch service web -p '{"spec": {"externalTrafficPolicy": "Local"}}'
skiff create ingress web --rule '/*=web:80'
ready pod/web pod/nested pod/empty pod/shared pod/logs

eventually prints 'Published port 127.0.0.1:8080 +forwards to port 80 of node server-1' skiff trace http://localhost:8080/
eventually prints 'forwards to port 30080 of node agent-1' skiff trace 127.0.0.1:8081
prints 'If web.test points to this machine, this machine reaches' skiff trace http://web.test:8080/
prints 'no route to the nodes, so connect to 127.0.0.1:8080' skiff trace http://web.test/
fails 'skiff cluster port add --name dev 8443:443' skiff trace https://localhost:8443/
fails 'port add --name dev --host 5432' skiff trace host.skiff.internal:5432 --from pod/web

for name in absent empty; do eventually fails "path to /host$site" skiff why pod/$name; done
for name in shared logs; do prints 'No problem was found' skiff why pod/$name; done
eventually fails 'no ID above 65536' skiff why pod/user
eventually prints 'FailedMount.*has no ID above 65536' skiff describe pod user
fails 'uses port 80 for its built-in ingress' skiff why pod/port

skiff cluster kill agent-1
eventually fails 'skiff cluster heal.*dev/nodes/agent-1/log' skiff status
skiff cluster kill server-1
fails 'skiff cluster heal' skiff get pods
skiff cluster stop dev
for command in why status 'trace svc/web' 'get pods' 'get --raw /' version demo; do
    # shellcheck disable=SC2086
    fails 'skiff cluster start dev' skiff $command
done
if fails 'cluster start' skiff kustomize missing; then false; fi
skiff cluster delete dev
