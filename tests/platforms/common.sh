# Sourced by the checks of this folder, also inside the guest.
set -Eeuo pipefail
trap 'echo "FAILED: ${BASH_SOURCE[0]:-$0}:$LINENO: $BASH_COMMAND" >&2' ERR

says() { # pattern, command …: the command succeeds, and a line of its output matches
  local output
  output=$("${@:2}" 2>&1) && grep -qE -- "$1" <<<"$output" && return
  echo "expected '$1' from ${*:2}: $output" >&2
  return 1
}

fails() { ! "$@"; }

await() { # command …: repeats it until it succeeds, for five minutes at most
  local deadline=$((SECONDS + 300))
  until "$@" >/dev/null 2>&1; do
    if ((SECONDS > deadline)); then
      "$@"
      return
    fi
    sleep 0.5
  done
}

serves_certificate() { # host: the node presents the kit's certificate
  local served
  served=$(openssl s_client -connect "$1:6379" </dev/null 2>/dev/null | openssl x509)
  [ "$served" = "$(openssl x509 -in "quoring-plan/kit/nodes/$1.crt")" ]
}
