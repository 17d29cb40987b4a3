# shellcheck shell=bash disable=SC2154 # scenarios.sh sources this file.
# The commands that administer a node, in the context of a local cluster.
echo nobody:100000:65536 >ids
# A node has a /tmp of its own.
files=$(mktemp -d -p /tmp)
trap 'rm -r "$files"' EXIT
skiff cluster create --name dev --agents 1 2>~/output

prints '^server-1 .* leader' skiff member list
prints '^cluster-ca ' skiff cert list
prints 'encryption: +disabled' skiff secrets-encrypt status
skiff snapshot save
name=$(skiff snapshot list | awk 'NR == 2 { print $1 }')
prints 'checksums match' skiff snapshot status "$name"
prints '^Deleted ' skiff snapshot delete "$name"
fails 'skiff cluster shell --name dev server-1 skiff snapshot list' skiff snapshot delete "$name"
skiff snapshot save "$files/a b"
prints 'checksums match' skiff snapshot status "$files/a b"

skiff create namespace shop
skiff -n shop create configmap settings
skiff backup create one --dir "$files/backups"
skiff -n shop delete configmap settings
skiff -n shop backup restore one --dir "$files/backups"
skiff -n shop get configmap settings

skiff image import images/demo-web-1.tar
prints 'Running on agent-1' skiff image unpin "$image"
skiff kubeconfig --user jane -o ~/jane
prints jane skiff --kubeconfig ~/jane auth whoami

fails 'skiff cluster delete dev' skiff cleanup --data
fails 'skiff cluster clone' skiff snapshot restore "$files/a b"
fails 'skiff check --rootless' skiff check
skiff config unset current-context
prints '^server-1 ' skiff --context skiff-dev member list

prints 'skiff .*--context skiff-dev kubeconfig --user jane' skiff --context skiff-dev cert revoke jane
fails 'remove --finish' skiff --context skiff-dev cert rotate-ca --finish
prints 'skiff cluster start dev' skiff --context skiff-dev cert rotate-ca
prints 'skiff cluster start dev' skiff --context skiff-dev cert rotate-ca --finish
eventually fails 'current CA .*skiff cluster start dev' skiff --context skiff-dev get nodes
skiff cluster start dev
prints '^agent-1 ' skiff get nodes
skiff cluster delete --name dev
eventually nothing_left
