#!/bin/bash
# Installs jaxdist on every host of a Cloud TPU slice, and runs one command on all of them.
#
#   jaxdist launch --template tpu_pod.sh > tpu_pod.sh
#   gcloud alpha compute tpus tpu-vm create NAME --zone=ZONE --autocheckpoint-enabled \
#       --accelerator-type=v5litepod-64 --version=v2-alpha-tpuv5-lite
#   bash tpu_pod.sh install NAME ZONE SOURCE
#   bash tpu_pod.sh run NAME ZONE jaxdist train --config cifar10_pod \
#       --data.data_dir gs://BUCKET/tfds --workdir gs://BUCKET/runs/a
#
# This script has never run on a real TPU; it is tested against a mock gcloud. Guide: docs/pods.md.
# Autocheckpoint makes Cloud TPU send SIGTERM before maintenance, at which the run saves. For Spot
# capacity, add --spot. The hosts need internet access to install, and access to the bucket.
set -euo pipefail

PYTHON=3.11          # fetched by uv, because the image's own may be too old
EXTRAS=train,tpu,gcs # add wandb or tensorboard to log there
RESTARTS=${RESTARTS:-10}
PAUSE=${PAUSE:-120} # seconds before a restart; JAX takes up to 100 to end the other processes

usage() {
    cat >&2 <<END
usage: $0 ACTION NAME ZONE ...
  install NAME ZONE [SOURCE]  install a wheel, or git+URL; without SOURCE, this checkout's HEAD
  run NAME ZONE COMMAND ...   start the command on every host, detached, in ~/jaxdist
  status NAME ZONE            show whether each host is running, and its last log lines
  logs NAME ZONE [HOST]       follow the log of every host, or of one
  stop NAME ZONE              save a checkpoint and stop; repeat the run command to resume
END
    exit 2
}

# The functions named host_* run on the hosts.

host_install() {
    mkdir -p jaxdist
    cd jaxdist
    flock -n lock true || { echo "a command is running; stop it first" >&2; exit 1; }
    [[ $1 != -c ]] || tar -xzf ../jaxdist.tgz # a checkout, with its constraints
    python3 -m pip install --user uv
    python3 -m uv venv --allow-existing --seed --python "$PYTHON" .venv
    python3 -m uv pip install --python .venv --reinstall-package jaxdist "$@"
}

host_run() {
    local log=logs/$1.log
    shift
    cd jaxdist
    # shellcheck source=/dev/null
    source .venv/bin/activate
    mkdir -p logs
    [[ ! -e $log ]] || exit 0 # gcloud repeats a command after an ssh error
    exec 9>lock
    flock -w 1 9 || { echo "a command is already running; stop it first" >&2; exit 1; }
    rm -f stop pid
    ln -sf "${log#logs/}" logs/latest.log
    # JAX finds the other hosts and slices by itself. The supervisor inherits the lock.
    PYTHONUNBUFFERED=1 setsid -f bash -c "$(declare -p RESTARTS PAUSE; declare -f)"'
        host_supervise "$@"' supervisor "$@" </dev/null >>"$log" 2>&1
    echo "$HOSTNAME: started, log in ~/jaxdist/$log"
}

# Restarts after any status but 0 (finished), 2 (bad input) and 3 (diverged).
host_supervise() {
    local restart status
    for ((restart = 1; ; restart++)); do
        host_wait "$@"
        status=$?
        [[ $status != [023] && ! -e stop && $restart -le $RESTARTS ]] || break
        echo "tpu_pod: status $status, restart $restart of $RESTARTS in $PAUSE s"
        host_wait sleep "$PAUSE"
        [[ ! -e stop ]] || break
    done
    rm -f pid
    echo "tpu_pod: exited with status $status"
}

# Runs a command that host_stop can signal.
host_wait() {
    "$@" &
    echo $! >pid
    [[ ! -e stop ]] || kill $!
    wait $!
}

host_status() {
    cd jaxdist
    if flock -n lock true; then echo "$HOSTNAME: not running"; else echo "$HOSTNAME: running"; fi
    [[ ! -e logs/latest.log ]] || tail -n 3 logs/latest.log
}

host_logs() {
    tail -n 20 -F jaxdist/logs/latest.log
}

host_stop() {
    cd jaxdist
    touch stop
    flock -n lock true || kill "$(cat pid)" 2>/dev/null || true
    flock -w 600 lock true || { echo "$HOSTNAME: process $(cat pid) did not stop" >&2; exit 1; }
    echo "$HOSTNAME: stopped"
}

# Calls a host_* function on the given hosts.
remote() {
    local worker=$1
    shift
    gcloud compute tpus tpu-vm ssh "$name" --zone="$zone" --worker="$worker" --command="set -e
        $(declare -p PYTHON RESTARTS PAUSE; declare -f "${functions[@]}")
        $(printf '%q ' "$@")"
}

upload() {
    gcloud compute tpus tpu-vm scp "$1" "$name:$2" --zone="$zone" --worker=all
}

[[ $# -ge 3 ]] || usage
action=$1 name=$2 zone=$3
functions=(host_{install,run,supervise,wait,status,logs,stop})
shift 3

case $action:$# in
install:0)
    [[ -d jaxdist && -e constraints.txt ]] || usage
    archive=$(mktemp)
    trap 'rm -f "$archive"' EXIT
    git archive --format=tgz HEAD >"$archive"
    upload "$archive" jaxdist.tgz
    remote all host_install -c constraints.txt -e ".[$EXTRAS]"
    ;;
install:1)
    if [[ $1 == git+* ]]; then
        remote all host_install "jaxdist[$EXTRAS] @ $1"
    elif [[ $1 == *.whl && -f $1 ]]; then
        upload "$1" "${1##*/}"
        remote all host_install "../${1##*/}[$EXTRAS]"
    else
        echo "error: SOURCE must be an existing .whl file or git+URL, got '$1'" >&2
        exit 2
    fi
    ;;
run:[1-9]*)
    if [[ "$* " =~ jaxdist\ (train|sweep)\  && "$*" != *--unfinished[_-]status* ]]; then
        set -- "$@" --unfinished_status 75 # so that a run saved on SIGTERM is restarted
    fi
    remote all host_run "$(date +%Y%m%d-%H%M%S)-$$" "$@"
    ;;
status:0 | stop:0) remote all "host_$action" ;;
logs:[01]) remote "${1:-all}" host_logs ;;
*) usage ;;
esac
