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

need_node() {
  if ! node -e 'process.exit(+(parseInt(process.versions.node) < 26))' 2>/dev/null ||
    ! command -v npm >/dev/null; then
    echo "Node.js 26 or npm is not installed"
    exit 77
  fi
}

# Puts on the path the cached environment named $1, with the packages in the file $2.
# It has Python 3.15, unless a `.python-version` beside that file names another.
use_venv() {
  local folder version=3.15 venv
  folder=$(dirname "$2")
  [ ! -e "$folder/.python-version" ] || version=$(<"$folder/.python-version")
  venv=${XDG_CACHE_HOME:-$HOME/.cache}/quipu/$1-$version-$(cksum <"$2" | cut -d ' ' -f 1)
  if [ ! -e "$venv/installed" ]; then
    # pyenv chooses by the working directory.
    if ! (cd "$folder" && "python$version" -m venv "$venv"); then
      echo "Python $version with venv is not installed"
      exit 77
    fi
    "$venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$2"
    touch "$venv/installed"
  fi
  PATH=$venv/bin:$PATH
}
