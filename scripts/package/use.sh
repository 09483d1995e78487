#!/bin/bash
# What a person does with the package on a fresh Debian: install, look, run, remove, purge.
#
# Runs inside the Debian that scripts/package/test.sh makes, with the package in /tmp.
set -euo pipefail

say() {
  echo "test-package: $*"
}

fail() {
  say "FAILED: $*"
  exit 1
}

# Every file of the system but those that dpkg, apt and adduser write for any package.
files() {
  find / -xdev \( -path /proc -o -path /run -o -path /tmp -o -path /var/lib/dpkg \
    -o -path /var/lib/apt -o -path /var/cache -o -path /var/log \) -prune \
    -o ! -path '/etc/*-' -print | sort
}

users() {
  cut -d : -f 1 /etc/passwd /etc/group | sort
}

# What came since $before and $users_before.
left() {
  comm -13 <(echo "$before") <(files)
  comm -13 <(echo "$users_before") <(users)
}

install_package() {
  apt-get install -q -y --no-install-recommends /tmp/quipu_*.deb >/tmp/log 2>&1 ||
    { tail /tmp/log; fail "apt-get install"; }
}

look() {
  local file
  for file in man1/quipu.1 man1/quipu-append.1 man1/quipu-cluster-up.1 man8/quipud.8; do
    zcat "/usr/share/man/$file.gz" | grep -q '^\.TH ' || fail "no manual page $file"
  done
  for file in quipu quipud; do
    # shellcheck disable=SC1090 # what a shell with completions reads
    (. "/usr/share/bash-completion/completions/$file" && complete -p "$file") >/dev/null
    grep -q "^#compdef $file" "/usr/share/zsh/vendor-completions/_$file"
    grep -q "^complete -c $file" "/usr/share/fish/vendor_completions.d/$file.fish"
  done
  say "manual pages and completions are in their places"
}

# Prints a port where nobody listens: the network is that of the machine.
free_port() {
  local port
  for port in {14870..14970}; do
    if ! (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then
      echo "$port"
      return
    fi
  done
  fail "no free port"
}

# A line `KEY=value` of the unit.
of_unit() {
  sed -n "s/^$1=//p" /usr/lib/systemd/system/quipud.service
}

# The service as systemd starts it, which a Debian without an init can't.
run_service() {
  local settings port pid status=0 try
  port=$(free_port)
  settings=$(of_unit EnvironmentFile)
  sed -i 's/^#QUIPUD_NODE_ID=$/QUIPUD_NODE_ID=1/' "$settings"
  echo "QUIPUD_LISTEN=127.0.0.1:$port" >>"$settings"
  # shellcheck disable=SC2046 # settings without blanks
  setpriv --reuid="$(of_unit User)" --regid="$(of_unit Group)" --init-groups \
    env -i $(grep '^QUIPUD_' "$settings") "$(of_unit ExecStart)" 2>/tmp/quipud.log &
  pid=$!
  export QUIPU_NODES=127.0.0.1:$port
  for try in {1..60}; do
    ! quipu cluster init >/dev/null 2>&1 || break
    kill -0 "$pid" 2>/dev/null || { cat /tmp/quipud.log; fail "the service ended"; }
    [ "$try" != 60 ] || { cat /tmp/quipud.log; fail "the service does not answer"; }
    sleep 1
  done
  quipu topic create t -p 1 -r 1
  echo knot | quipu append t
  [ "$(quipu read t -f '%s')" = knot ] || fail "what was appended is not read"
  kill -TERM "$pid"
  wait "$pid" || status=$?
  [ "$status" = 0 ] || { cat /tmp/quipud.log; fail "SIGTERM ended the service with $status"; }
  say "the service ran as $(of_unit User), answered and stopped"
}

purge() {
  apt-get purge -q -y quipu >/tmp/log 2>&1 || { tail /tmp/log; fail "apt-get purge"; }
}

# The package's dependencies stay: apt removes them only when it is asked to.
apt-get update -q >/dev/null
apt-get satisfy -q -y --no-install-recommends "$(dpkg-deb --field /tmp/quipu_*.deb Depends)" \
  >/dev/null 2>&1
before=$(files)
users_before=$(users)

install_package
look
cd /tmp
quipu demo
run_service
purge
[ -e /var/lib/quipu/data ] || fail "a purge deletes the data"
others=$(left | grep -v -e '^/var/lib/quipu' -e '^quipu$' || true)
[ -z "$others" ] || fail "left after a purge: $others"

# Without data there is nothing to keep.
rm -r /var/lib/quipu
install_package
purge
[ -z "$(left)" ] || fail "left without data: $(left)"
say "a purge leaves the data and nothing else"
