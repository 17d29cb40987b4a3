# shellcheck shell=bash disable=SC2154 # scenarios.sh sources this file.
# A clone shares neither the volumes in a directory of the host nor the cluster ID of backups with its source.
echo nobody:100000:65536 >ids
mkdir ~/disk
skiff cluster create source
skiff image import images/demo-web-1.tar
skiff apply -f - <<END
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: disk}, provisioner: skiff.dev/local,
  volumeBindingMode: WaitForFirstConsumer, parameters: {nodePath: /host$HOME/disk}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
  spec: {storageClassName: disk, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db}, spec: {terminationGracePeriodSeconds: 0,
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}],
  containers: [{name: c, image: "$image", volumeMounts: [{name: data, mountPath: /data}]}]}}
END
ready pod/db
skiff exec db -- sh -c 'echo source >/data/rows'
skiff backup create of-source --dir ~/backups

cat >~/test <<'END'
[ "$(skiff exec db -- cat /data/rows)" = source ]
skiff exec db -- sh -c 'echo clone >/data/rows'
skiff backup create of-clone --dir ~/backups
skiff delete pod/db pvc/data
skiff volume purge --all
END
skiff cluster run --from source -- sh -e ~/test
prints '^source$' skiff exec db -- cat /data/rows
[ "$(skiff backup list --dir ~/backups -o json | grep -i '"cluster' | sort -u | wc -l)" = 2 ]

skiff backup restore of-source --dir ~/backups --claim default/data --to-dir ~/files
prints '^source$' cat ~/files/rows
skiff cluster delete source
eventually nothing_left
