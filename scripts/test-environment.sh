# shellcheck shell=bash
# Installs what the tests in Python need.

# Installs the Debian package $1 unless the rest of the arguments is a command that works.
need() {
  "${@:2}" >/dev/null 2>&1 && return
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "$1" >/dev/null
  else
    echo "$1 is not installed"
    exit 77
  fi
}

# Debian's packages of these are too old.
need_java() {
  if ! javac --release 25 --version >/dev/null 2>&1 || ! command -v mvn >/dev/null; then
    echo "JDK 25 or Maven is not installed"
    exit 77
  fi
}

# Puts on the path the cached environment named $1, with the packages in the file $2.
use_venv() {
  local venv
  venv=${XDG_CACHE_HOME:-$HOME/.cache}/quipu/$1-$(cksum <"$2" | cut -d ' ' -f 1)
  need python3-venv python3 -c 'import ensurepip'
  if [ ! -e "$venv/installed" ]; then
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$2"
    touch "$venv/installed"
  fi
  PATH=$venv/bin:$PATH
}
