# The values of Cilium's chart in the lab. Routing, masquerading and the enforcement of policies keep their defaults.
image: {override: "localhost/cilium:1"}
operator: {replicas: 1, image: {override: "localhost/cilium:1"}}
k8sServiceHost: 10.88.0.2
k8sServicePort: 6443
# Cilium finds a veth device itself only if it has a default route.
devices: eth0
ipam: {mode: kubernetes}
k8sClusterNetworkPolicy: {enabled: true}
# istio-cni adds itself to the same folder.
cni: {confPath: /opt/cni/net.d, exclusive: false}

# A node shares the kernel and /etc with the machine. It has already mounted its own cgroup and BPF file system, so the
# init containers that enter its namespaces are off. One of them would write to /etc/sysctl.d.
cgroup: {autoMount: {enabled: false}, hostRoot: /sys/fs/cgroup}
bpf: {autoMount: {enabled: false}}
sysctlfix: {enabled: false}
# The chart's capabilities without SYS_MODULE, SYS_RESOURCE and SYSLOG.
securityContext:
  capabilities:
    ciliumAgent: [CHOWN, KILL, NET_ADMIN, NET_RAW, IPC_LOCK, SYS_ADMIN, DAC_OVERRIDE, FOWNER, SETGID, SETUID]
    cleanCiliumState: [NET_ADMIN, SYS_ADMIN]

# By default, Cilium lets pods probe for the MTU. That mends the scenario `mtu-black-hole` before a request fails.
pmtuDiscovery: {packetizationLayerPMTUDMode: disabled}

# The image has neither Cilium's Envoy nor the program that answers health checks.
envoy: {enabled: false}
endpointHealthChecking: {enabled: false}
hubble: {enabled: false}
extraConfig:
  disable-envoy-version-check: "true"
  # On a busy machine, the only operator would lose its lease and exit.
  leader-election-lease-duration: 90s
  leader-election-renew-deadline: 60s
