#!/usr/bin/env bash
# Tests the image and the chart on a real Kubernetes (make test-kubernetes).
#
#   scripts/kubernetes/test.sh [ARGUMENT...]   runs pytest on the programs in $QUIPU_BIN
#   scripts/kubernetes/test.sh -- COMMAND...   runs a command there, such as bash
#
# Exits with 77 if the machine can't run it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=scripts/test-environment.sh
source scripts/test-environment.sh

QUIPU_BIN=$(realpath "${QUIPU_BIN:-target/debug}")
export QUIPU_BIN PYTHONPATH=$PWD/client/python PYTHONDONTWRITEBYTECODE=1
export TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/quipu/kubernetes-1.34.3

install_tools() {
  local create=(micromamba create -q -y -c conda-forge -p) package
  rm -rf "$TOOLS"
  "${create[@]}" "$TOOLS/k8s" kubernetes-{server,client}=1.34.3 kubernetes-helm etcd
  "${create[@]}" "$TOOLS/dns" coredns
  # Unpacked, not installed, so that no service starts.
  apt-get update -qq
  for package in containerd crun libyajl2 containernetworking-plugins busybox-static; do
    (cd "$TOOLS" && apt-get download -qq "$package" && dpkg-deb --extract "$package"_*.deb root)
  done
  rm "$TOOLS"/*.deb
  touch "$TOOLS/installed"
}

if ! unshare --net --mount --pid --fork true || ! command -v micromamba apt-get >/dev/null; then
  echo "it needs root, namespaces, apt and micromamba"
  exit 77
fi
need iproute2 ip -V
need openssl openssl version
[ -e "$TOOLS/installed" ] || install_tools
use_venv scenes client/scenes/requirements.txt

work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"
mkdir "$work"/{images,programs}
ln -s "$QUIPU_BIN"/quipu{,d} "$work/programs"
[ ! -e target/sql/debug/quipu-sql ] || ln -s "$PWD/target/sql/debug/quipu-sql" "$work/programs"
bash scripts/package/image.sh "$work/programs" registry.example/quipu:new "$work/images/new.tar"
old=$(bash scripts/old-release.sh 6e76ded6)
bash scripts/package/image.sh "${old%/*}" registry.example/quipu:old "$work/images/old.tar"

command=(pytest client/scenes/on_kubernetes.py -s "$@")
[ "${1:-}" != -- ] || command=("${@:2}")
unshare --net --mount --uts --ipc --pid --fork --kill-child --mount-proc \
  bash scripts/kubernetes/up.sh "$work" "${command[@]}"
