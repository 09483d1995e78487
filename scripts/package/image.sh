#!/usr/bin/env bash
# Makes a container image of programs that are built, without a container engine or a registry.
#
#   image.sh PROGRAMS NAME:TAG FILE
#
# FILE is for `docker load`, `podman load` or `skopeo copy docker-archive:FILE …`. The image has
# the architecture of the programs, and a few packages from the sources of this machine's apt.
set -euo pipefail

readonly PROGRAMS=$1 NAME=$2 FILE=$3
readonly PACKAGES=(libc6 libgcc-s1 libstdc++6 busybox-static ca-certificates tzdata)
readonly USER_ID=10001
umask 022

# Unpacks the packages, and lists them where scanners of images look.
add_packages() {
  local apt=(apt-get -qq -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture"
    -o "Dir::State::Lists=$scratch/lists" -o "Dir::Cache=$scratch" -o APT::Sandbox::User=root)
  local package
  mkdir -p "$scratch/lists/partial" "$root/var/lib/dpkg/status.d"
  "${apt[@]}" update
  (cd "$scratch" && "${apt[@]}" download "${PACKAGES[@]}")
  for package in "${PACKAGES[@]}"; do
    dpkg-deb --extract "$scratch/$package"_*.deb "$root"
    dpkg-deb --field "$scratch/$package"_*.deb >"$root/var/lib/dpkg/status.d/$package"
  done
  rm -rf "$root"/usr/lib/*/gconv "$root/usr/share/man"
  cat "$root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
  # The shell has all other commands of busybox built in; `kubectl cp` needs tar.
  mkdir -p "$root/bin"
  for package in sh tar; do
    ln -s "$(cd "$root" && find . -path "*bin/busybox" -printf /%P)" "$root/bin/$package"
  done
}

add_programs() {
  local name
  mkdir -p "$root"/{usr/local/bin,var/lib/quipu,tmp}
  chmod 1777 "$root/tmp"
  for name in quipud quipu quipu-sql; do
    if [ -e "$PROGRAMS/$name" ] || [ "$name" = quipud ]; then
      "$strip" -o "$root/usr/local/bin/$name" "$PROGRAMS/$name"
    else
      echo "image: without $name, which is not in $PROGRAMS"
    fi
  done
  install -D -m 644 "$(dirname "$0")/../../LICENSE" "$root/usr/share/doc/quipu/copyright"
  echo "quipu:x:$USER_ID:$USER_ID::/var/lib/quipu:/bin/sh" >"$root/etc/passwd"
  echo "quipu:x:$USER_ID:" >"$root/etc/group"
}

write_archive() {
  local tar=(tar --sort=name --numeric-owner --mtime="@${SOURCE_DATE_EPOCH:-0}" -C "$root") digest
  "${tar[@]}" --owner=0 --group=0 --exclude=./var/lib/quipu -cf "$scratch/layer.tar" .
  "${tar[@]}" --owner=$USER_ID --group=$USER_ID -rf "$scratch/layer.tar" ./var/lib/quipu
  read -r digest _ < <(sha256sum "$scratch/layer.tar")
  cat >"$scratch/config.json" <<END
{"architecture": "$architecture", "os": "linux",
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$digest"]},
 "config": {"User": "$USER_ID", "Entrypoint": ["quipud"], "Volumes": {"/var/lib/quipu": {}},
  "ExposedPorts": {"9092/tcp": {}, "9400/tcp": {}, "9500/tcp": {}, "9600/tcp": {}},
  "Env": ["PATH=/usr/local/bin:/usr/bin:/bin", "QUIPUD_DATA_DIR=/var/lib/quipu/data",
   "QUIPUD_LISTEN=0.0.0.0:9400", "QUIPUD_HTTP_LISTEN=0.0.0.0:9500"]}}
END
  echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$NAME\"], \"Layers\": [\"layer.tar\"]}]" \
    >"$scratch/manifest.json"
  "${tar[@]}" --owner=0 --group=0 -C "$scratch" -cf "$FILE" manifest.json config.json layer.tar
}

# shellcheck source=scripts/package/architecture.sh
source "$(dirname "$0")/architecture.sh"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
root=$scratch/root
add_packages
add_programs
write_archive
echo "image: $FILE has $NAME for $architecture"
