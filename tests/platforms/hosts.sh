# Sourced by the checks that follow docs/start/cluster.md: its hosts, and MinIO as its S3.
source "${repository:?}/tests/platforms/common.sh"
trap '[ $? = 0 ] || tail -n 15 ~/*.log' EXIT
export AWS_EC2_METADATA_DISABLED=true SHOP_PASSWORD=of-the-shop
export QUORING_INSTALL_COMMAND='ip netns exec "$HOST" quoring-ctl install --prefix ~/hosts/$HOST'
export QUORING_RESTART_COMMAND='pid=$(cat ~/$HOST.pid) && kill $pid &&
  tail --pid $pid -s 0.1 -f /dev/null && { bash ~/$HOST.start & }'
laptop=10.0.0.254
plan_flags=(--set "archive-endpoint=http://$laptop:9000" --set log-segment-bytes=4194304
  --set election-timeout-ms=2000)

follow() { # heading
  echo "== $1"
  eval "$(sed -n "/^## $1/,/^## /p" "$repository/docs/start/cluster.md" | sed -n '/^```sh/,/^```$/{/```/!p}')"
}

quoring-ctl() {
  [ "$1" != plan ] || set -- "$@" "${plan_flags[@]}"
  command quoring-ctl "$@"
}

# The hosts share one file system and have no systemd, so each gets a prefix and a start script.
nodes=()
ssh() { # host, sudo, command …
  local output
  output=$(ip netns exec "$1" "${@:3}" --prefix ~/"hosts/$1")
  echo "$output"
  [[ $output = Start* ]] || return 0
  echo "echo \$\$ >~/$1.pid; exec ip netns exec $1 env ${output##*$'\n'} &>>~/$1.log" >~/"$1.start"
  bash ~/"$1.start" &
  nodes+=($!)
  await grep -q address= ~/"$1.log"
}

# Ends in the operator's directory, which has the file `s3-key`.
create_hosts() { # name of the operator's machine, host …: the hosts are 10.0.0.1 and so on
  local host number=0
  ip link add switch up type bridge
  ip address add $laptop/24 dev switch
  printf '127.0.0.1 localhost\n%s %s\n' $laptop "$1" >names
  for host in "${@:2}"; do
    ip netns add "$host"
    ip link add "$host" master switch up type veth peer eth0 netns "$host"
    ip -n "$host" address add 10.0.0.$((++number))/24 dev eth0
    ip -n "$host" link set eth0 up
    ip -n "$host" link set lo up
    echo "10.0.0.$number $host" >>names
  done
  mount --bind names /etc/hosts

  mkdir -p s3/my-bucket laptop
  MINIO_ROOT_USER=dummy MINIO_ROOT_PASSWORD=dummy-secret MINIO_UPDATE=off MINIO_BROWSER=off \
    MINIO_REGION=eu-west-1 "$tools/minio/bin/minio" server --address $laptop:9000 s3 &>minio.log &
  await curl -f http://$laptop:9000/minio/health/cluster
  cd laptop
  printf '[default]\naws_access_key_id = dummy\naws_secret_access_key = dummy-secret\n' >s3-key
}
