#!/usr/bin/env bash
# Packs programs that are built, in the folder $1, into target/package:
#
#   quipu_VERSION_ARCHITECTURE.deb       where dpkg-deb and dpkg-shlibdeps are
#   quipu-VERSION-linux-MACHINE.tar.gz   the same files for everybody else, to unpack in /usr/local
#   quipu-VERSION-image-ARCHITECTURE.tar a container image, where the .deb is made
#
# The programs print their manual pages, completions and settings themselves, so none can be stale.
# The same programs give the same bytes: every time in the packages is the commit's.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

PROGRAMS=$(realpath "$1")
readonly PROGRAMS
readonly OUT=${CARGO_TARGET_DIR:-target}/package

# shellcheck source=scripts/package/architecture.sh
source scripts/package/architecture.sh

SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || echo 0)}
export SOURCE_DATE_EPOCH
umask 022

run() {
  "${emulator[@]}" "$PROGRAMS/$1" "${@:2}"
}

# Fills a folder that is to become /usr or /usr/local.
make_tree() {
  local tree=$1 share=$1/share name shell
  mkdir -p "$tree"/{bin,lib/systemd/system} "$share"/man/man{1,8} \
    "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d,doc/quipu}
  for name in quipu quipud; do
    "$strip" -o "$tree/bin/$name" "$PROGRAMS/$name"
  done
  if [ -e "$PROGRAMS/quipu-sql" ]; then
    "$strip" -o "$tree/bin/quipu-sql" "$PROGRAMS/quipu-sql"
  else
    echo "package: without quipu-sql, which is not in $PROGRAMS"
  fi
  run quipu man "$share/man/man1"
  run quipud --generate man >"$share/man/man8/quipud.8"
  gzip -9n "$share"/man/man?/*
  for name in "quipu completions" "quipud --generate"; do
    # shellcheck disable=SC2086 # a program and its argument
    for shell in bash zsh fish; do
      run $name $shell >"$tree/$shell"
    done
    name=${name%% *}
    mv "$tree/bash" "$share/bash-completion/completions/$name"
    mv "$tree/zsh" "$share/zsh/site-functions/_$name"
    mv "$tree/fish" "$share/fish/vendor_completions.d/$name.fish"
  done
  run quipud --generate settings >"$share/doc/quipu/quipud.env"
  cp docs/operating/quipud.service "$tree/lib/systemd/system/"
  { cat LICENSE && bash scripts/package/notices.sh && cat node/console/dist/licences.txt; } \
    >"$share/doc/quipu/copyright"
  gzip -9nc CHANGELOG.md >"$share/doc/quipu/changelog.gz"
}

same_times() {
  find "$1" -exec touch --no-dereference --date="@$SOURCE_DATE_EPOCH" {} +
}

make_tar() {
  local tree=$1 name
  name=quipu-$version-linux-$machine
  same_times "$tree"
  tar -C "$tree" --sort=name --owner=0 --group=0 --numeric-owner --format=gnu \
    --transform "s,^\.,$name," -c . | gzip -9n >"$OUT/$name.tar.gz"
  echo "package: $OUT/$name.tar.gz"
}

# Prints the packages that bring the libraries which the programs are linked with.
library_packages() {
  local scratch=$1
  mkdir -p "$scratch/debian"
  echo 'Source: quipu' >"$scratch/debian/control"
  # The cross compiler has the libraries of another architecture. Debian's own come before those
  # of a newer compiler, which belong to no package.
  (cd "$scratch" && DEB_HOST_ARCH=$architecture dpkg-shlibdeps -O \
    "-l/usr/$machine-linux-gnu/lib" "-l/lib/$machine-linux-gnu" deb/usr/bin/*) |
    sed "s/^shlibs:Depends=//; s/:$architecture\|-$architecture-cross//g"
}

make_deb() {
  local scratch=$1 tree=$1/deb libraries debian_version file
  # What follows a hyphen would be Debian's own revision; after a tilde it comes before the release.
  debian_version=$(tr - '~' <<<"$version")
  mkdir -p "$tree"/{DEBIAN,etc/quipu}
  mv "$scratch/tree" "$tree/usr"
  mv "$tree/usr/share/doc/quipu/quipud.env" "$tree/etc/quipu/"
  # Debian's zsh looks here.
  mv "$tree/usr/share/zsh/site-functions" "$tree/usr/share/zsh/vendor-completions"
  libraries=$(library_packages "$scratch")
  cp scripts/package/{postinst,prerm,postrm} "$tree/DEBIAN/"
  chmod 755 "$tree"/DEBIAN/*
  echo /etc/quipu/quipud.env >"$tree/DEBIAN/conffiles"
  sed -e "s/@VERSION@/$debian_version/" -e "s/@ARCHITECTURE@/$architecture/" \
    -e "s/@LIBRARIES@/$libraries/" \
    -e "s/@KIBIBYTES@/$(du -sk --apparent-size --exclude=DEBIAN "$tree" | cut -f 1)/" \
    scripts/package/control >"$tree/DEBIAN/control"
  (cd "$tree" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$tree/DEBIAN/md5sums"
  same_times "$tree"
  file=$OUT/quipu_${debian_version}_$architecture.deb
  dpkg-deb --root-owner-group -Zxz --build "$tree" "$file" >/dev/null
  echo "package: $file"
}

version=$(run quipud --version)
version=${version#quipud }
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
rm -f "$OUT"/*{"$architecture","$machine"}*
mkdir -p "$OUT" "$scratch/tree"
make_tree "$scratch/tree"
make_tar "$scratch/tree"
if command -v dpkg-deb >/dev/null && command -v dpkg-shlibdeps >/dev/null; then
  make_deb "$scratch"
  bash scripts/package/image.sh "$PROGRAMS" "quipu:$version" \
    "$OUT/quipu-$version-image-$architecture.tar"
else
  echo "package: no .deb and no image; they need Debian and its package dpkg-dev"
fi
