# The configuration of skiff.service. Each key is a flag of `skiff server` or `skiff agent` without
# the leading dashes; `skiff server --help` lists them all. To apply changes: systemctl restart skiff
#
# The service runs a server, which is a complete cluster. To run an agent instead, write
# SKIFF_ARGS=agent to /etc/skiff/service.env. Flags in that line take precedence over this file.

# Servers and agents

# Join an existing cluster, with a token from `skiff token create`.
#server: https://192.0.2.10:6443
#token-file: /etc/skiff/token

# The node's name and address. The defaults are the hostname and the address of the default route.
#node-name: node-1
#node-ip: 192.0.2.11

# Components not to run, such as the ingress if ports 80 and 443 are in use.
#disable: [ingress]

# Time for pods to exit when the host shuts down.
#shutdown-grace-period: 30s

# Servers only

# More names for the API server's certificate.
#tls-san: [cluster.example.com]

# One address for the API, which moves between the servers.
#api-virtual-ip: 192.0.2.100

# The address ranges of pods and Services. Set them before the first start.
#cluster-cidr: 10.42.0.0/16
#service-cidr: 10.43.0.0/16

# Addresses for LoadBalancer Services. The default is the nodes' own addresses.
#load-balancer-pool: [192.0.2.240-192.0.2.250]

# When to save snapshots of the cluster. The default is twice a day.
#snapshot-schedule: "@daily"

# Encrypt Secrets at rest.
#secrets-encryption: true
