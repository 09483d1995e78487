#!/usr/bin/env bash
# Starts Kubernetes with three workers in three zones, and runs a command beside it.
#
#   up.sh WORK COMMAND...
#
# Called as the first process of new namespaces, so everything ends with it. It has no route out,
# makes no cgroup and changes no setting of the kernel. Without kube-proxy, only headless Services
# work. The workers get the images in WORK/images; test.sh installs $TOOLS.
set -euo pipefail

readonly WORK=$1 HOST=10.88.0.1
export WORK KUBECONFIG=$WORK/kubeconfig
export PATH=$PATH:$TOOLS/k8s/bin:$TOOLS/dns/bin:$TOOLS/root/usr/bin
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY

retry() {
  for _ in $(seq 180); do
    if "$@" &>/dev/null; then return; fi
    sleep 1
  done
  "$@"
}

# Shows a file with this text in place of $1, in this namespace only.
replace_file() {
  local file
  file=$(mktemp -p "$WORK")
  echo "$2" >"$file"
  mount --bind "$file" "$1"
}

isolate() {
  local path
  mkdir sys
  mount -t sysfs -o ro sysfs sys
  mount --bind sys/class/net /sys/class/net
  umount sys
  # crun knows no mix of both kinds of cgroups.
  ! mountpoint -q /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified
  for path in /proc/sys/{kernel,vm,fs}; do mount --bind "$path" "$path"; done
  for path in /proc/sys/{kernel,vm,fs} $(awk '$3 ~ /^cgroup/ { print $2 }' /proc/mounts); do
    mount -o remount,bind,ro "$path"
  done
  # A kubelet insists on these values.
  replace_file /proc/sys/vm/overcommit_memory 1
  replace_file /proc/sys/kernel/panic 10
  replace_file /proc/sys/kernel/panic_on_oops 1
  replace_file /etc/resolv.conf "nameserver $HOST"$'\nsearch cluster.local\noptions ndots:5'
  ip link set lo up
  # Without an address of its own, a bridge takes another whenever a pod ends.
  ip link add name pods address 02:00:00:00:00:01 type bridge
  ip address add $HOST/16 dev pods
  ip link set pods up
}

start_control_plane() {
  local token etcd=http://127.0.0.1:2379
  openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out ca.pem -days 2 -subj /CN=test \
    2>/dev/null
  openssl req -x509 -CA ca.pem -CAkey key.pem -key key.pem -out api.pem -days 2 -subj /CN=api \
    -addext subjectAltName=IP:$HOST -addext basicConstraints=CA:FALSE
  token=$(openssl rand -hex 16)
  echo "$token,admin,1,system:masters" >tokens.csv
  {
    kubectl config set-cluster c --server https://$HOST:6443 --certificate-authority "$WORK/ca.pem"
    kubectl config set-credentials u --token "$token"
    kubectl config set-context c --cluster c --user u
    kubectl config use-context c
  } >/dev/null
  etcd --data-dir etcd --listen-client-urls $etcd --advertise-client-urls $etcd \
    --listen-peer-urls http://127.0.0.1:2380 &>etcd.log &
  # The feature gate is on by default from 1.35. This etcd is too old for the watch cache.
  kube-apiserver --etcd-servers $etcd --bind-address $HOST --advertise-address $HOST \
    --tls-cert-file api.pem --tls-private-key-file key.pem --token-auth-file tokens.csv \
    --feature-gates PodTopologyLabelsAdmission=true --watch-cache=false --authorization-mode RBAC \
    --service-account-key-file key.pem --service-account-signing-key-file key.pem \
    --service-account-issuer https://$HOST:6443 --service-cluster-ip-range 10.96.0.0/24 \
    --kubelet-preferred-address-types InternalIP &>api.log &
  retry kubectl get --raw /readyz
  kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --root-ca-file ca.pem --service-account-private-key-file key.pem \
    --flex-volume-plugin-dir "$WORK/flex" &>controllers.log &
  kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0 &>scheduler.log &
  cat >Corefile <<END
.:53 {
  bind $HOST
  kubernetes cluster.local {
    kubeconfig $KUBECONFIG c
    ttl 1
  }
}
END
  coredns -conf Corefile &>dns.log &
}

# The image of each pod's first container, which only holds its namespaces.
make_pause_image() {
  local digest
  tar -C "$TOOLS/root" -cf layer.tar bin/busybox
  read -r digest _ < <(sha256sum layer.tar)
  cat >config.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux",
 "config": {"Entrypoint": ["/bin/busybox", "sleep", "86400"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$digest"]}}
END
  echo '[{"Config": "config.json", "RepoTags": ["registry.example/pause:1"],
    "Layers": ["layer.tar"]}]' >manifest.json
  tar -cf images/pause.tar manifest.json config.json layer.tar
}

configure_worker() {
  local number=$1 folder=$WORK/worker-$1
  mkdir -p "$folder"/{cni,lib,log}
  cat >"$folder/cni/net.conflist" <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods",
 "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.88.0.0/16",
  "rangeStart": "10.88.$number.2", "rangeEnd": "10.88.$number.250"}]]}}]}
END
  cat >"$folder/crun" <<END
#!/bin/sh
LD_LIBRARY_PATH=$TOOLS/root/usr/lib/$(uname -m)-linux-gnu \\
  exec $TOOLS/root/usr/bin/crun --cgroup-manager=disabled "\$@"
END
  chmod +x "$folder/crun"
  cat >"$folder/containerd.toml" <<END
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "$folder/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example/pause:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni = { bin_dir = "$TOOLS/root/usr/lib/cni", conf_dir = "$folder/cni" }
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = { BinaryName = "$folder/crun" }
END
  cat >"$folder/kubelet.yaml" <<END
---
{ apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration,
  address: $HOST, port: 1025$number, healthzPort: 0, authorization: { mode: AlwaysAllow },
  authentication: { anonymous: { enabled: true }, webhook: { enabled: false } },
  cgroupsPerQOS: false, enforceNodeAllocatable: [], failSwapOn: false, oomScoreAdj: 0,
  makeIPTablesUtilChains: false, evictionHard: { memory.available: "0%" },
  imageGCHighThresholdPercent: 100, localStorageCapacityIsolation: false,
  featureGates: { KubeletInUserNamespace: true }, volumePluginDir: $folder/flex,
  clusterDNS: [$HOST], clusterDomain: cluster.local, resolvConf: "" }
END
}

# Runs in a mount namespace of the worker's own.
run_worker() {
  local folder=$WORK/worker-$1 image
  mount -t tmpfs run /run
  mount --bind "$folder/lib" /var/lib
  mount --bind "$folder/log" /var/log
  mount --make-rshared /
  containerd --config "$folder/containerd.toml" &>"$folder/containerd.log" &
  retry ctr version
  for image in "$WORK"/images/*.tar; do ctr -n k8s.io images import "$image"; done
  exec kubelet --config "$folder/kubelet.yaml" --kubeconfig "$KUBECONFIG" --node-ip "$2" \
    --hostname-override "worker-$1" --node-labels "topology.kubernetes.io/zone=zone-$1"
}

[ $$ = 1 ] || { echo "run test.sh instead" >&2 && exit 2; }
pushd "$WORK" >/dev/null
isolate
start_control_plane
make_pause_image
export -f retry run_worker
for number in 1 2 3; do
  configure_worker $number
  unshare --mount bash -ec "run_worker $number $HOST" &>"worker-$number/kubelet.log" &
done
retry kubectl wait --for condition=Ready --timeout 1s node/worker-{1,2,3}
popd >/dev/null
"${@:2}"
