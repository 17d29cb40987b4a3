#!/bin/bash
# The image cache, the registry and imports. scenarios.sh sources this file.
# shellcheck disable=SC2154

digest() { echo "sha256:$(sha256sum <"$1" | cut -c-64)"; }
descriptor() { printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' "$1" "$(digest "$2")" "$(stat -c %s "$2")"; }
# build TEXT: writes the files of an image that prints TEXT to ~/build.
build() {
    printf '{"os":"linux","config":{"Cmd":["/bin/echo","%s"]},"rootfs":{"diff_ids":["%s"]}}' "$1" "$(digest ~/build/layer.tar)" >~/build/config
    echo "{\"schemaVersion\":2,\"config\":$(descriptor config.v1+json ~/build/config),\"layers\":[$(descriptor layer.v1.tar ~/build/layer.tar)]}" >~/build/manifest
}
# publish TAG TEXT: adds an image to the files that httpd serves as a registry.
publish() {
    build "$2"
    for file in ~/build/{config,layer.tar}; do install -D "$file" ~/www/v2/app/blobs/"$(digest "$file")"; done
    install -D ~/build/manifest ~/www/v2/app/manifests/"$1"
}
push() {
    build "$2"
    for file in ~/build/{config,layer.tar}; do curl -fsS --data-binary @"$file" "localhost:5001/v2/app/blobs/uploads/?digest=$(digest "$file")"; done
    curl -fsS -T ~/build/manifest "localhost:5001/v2/app/manifests/$1"
}
start() { skiff run "$1" --image "$2" --restart Never "${@:3}"; }
logs() { eventually prints "^$2\$" skiff logs "$1"; }
waits() { eventually prints "$2" skiff get pod "$1" -o 'jsonpath={.status.containerStatuses[0].state.waiting.reason}'; }

echo nobody:100000:65536 >ids
mkdir ~/build ~/engine
tar -xf images/demo-web-1.tar -C ~/build layer.tar
for tag in moved offline imported deleted; do publish $tag old; done
busybox httpd -f -p 127.0.0.1:5000 -h ~/www &
httpd=$!

skiff cluster create --registry=5001
push own pushed
start own localhost:5001/app:own
for tag in moved offline imported deleted; do start $tag localhost:5000/app:$tag; done
logs own pushed
for tag in moved offline imported deleted; do logs $tag old; done
# The registry, the cache and the node have one copy of the layer.
prints '^3$' stat -c %h "$clusters/default/registry/blobs/$(digest ~/build/layer.tar | cut -c8-)"

# shellcheck disable=SC2016
printf '#!/bin/sh\n[ "$*" != "save web:1" ] || cat %s\n' "$PWD/images/demo-web-1.tar" >~/engine/podman
printf '#!/bin/sh\nexit 1\n' >~/engine/docker
chmod +x ~/engine/*
prints 'skipped .* of layers' env PATH="$HOME/engine:$PATH" skiff image import web:1
prints "^$image .* server-1" skiff image list
prints "removed localhost:5000/app:moved on server-1" skiff image remove localhost:5000/app:moved
start never localhost:5000/app:moved --image-pull-policy Never
waits never ErrImageNeverPull
fails 'cannot create .*nodes/images' skiff image list --node server-1 --as jane
skiff cluster delete

publish moved new
rm ~/www/v2/app/manifests/deleted
skiff cluster create --agents 1
start moved localhost:5000/app:moved
start deleted localhost:5000/app:deleted
start own localhost:5001/app:own
start foreign "$image" --image-pull-policy Never
logs moved new
waits deleted 'ErrImagePull|BackOff'
waits own 'ErrImagePull|BackOff'
waits foreign ErrImageNeverPull

# Without the registry, an image of this cluster comes before the last known digest.
kill $httpd
build imported
echo '[{"Config":"config","RepoTags":["localhost:5000/app:imported","app"],"Layers":["layer.tar"]}]' >~/build/manifest.json
tar -c -C ~/build manifest.json config layer.tar | prints 'warning: .*app:latest.*IfNotPresent' skiff image import --node server-1
start imported localhost:5000/app:imported --overrides '{"spec": {"nodeName": "agent-1"}}'
start offline localhost:5000/app:offline
logs imported imported
logs offline old
eventually prints "Warning +UsedCachedImage +pod/offline .*$(digest ~/www/v2/app/manifests/offline).* ago" skiff get events

skiff cluster cache prune --all
prints '"sizeBytes": 0' skiff cluster cache show -o json
skiff cluster delete
