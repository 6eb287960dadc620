# Sourced by the `run` scripts: installs their pinned libraries and programs into target/tools.
# An installation is kept until its pins change. Several scripts may install at the same time.
tools=$(realpath -m "$(dirname "${BASH_SOURCE[0]}")/../target/tools")

install_once() { # name, pins, command …: the command fills $tools/name, unless it has these pins
  mkdir -p "$tools"
  (
    flock 9
    [ "$(cat "$tools/$1/pins" 2>/dev/null)" = "$2" ] && exit
    rm -rf "${tools:?}/$1"
    "${@:3}" && echo "$2" >"$tools/$1/pins"
  ) 9>"$tools/$1.lock"
}

install_python() { # name, requirements file that lists all dependencies
  install_once "$1" "$(python3 --version && cat "$2")" create_venv "$tools/$1" "$2"
}

install_npm() { # name, directory with package.json and package-lock.json
  install_once "$1" "$(cat "$2/package-lock.json")" create_node_modules "$tools/$1" "$2"
}

install_conda() { # name, package==version …
  install_once "$1" "${*:2}" micromamba create -q -y -p "$tools/$1" -c conda-forge "${@:2}"
}

create_venv() {
  python3 -m venv "$1" &&
    "$1/bin/pip" install -q --disable-pip-version-check --no-compile --no-deps -r "$2"
}

create_node_modules() {
  mkdir "$1" && cp "$2"/package{,-lock}.json "$1" &&
    (cd "$1" && npm ci --loglevel error --no-audit --no-fund --ignore-scripts)
}
