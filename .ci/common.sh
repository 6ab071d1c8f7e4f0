# Shared by .ci/test and .ci/run: timed headings, a scratch folder and one background job.

# uv compiles no bytecode, so Python must keep what it compiles for the processes that follow.
unset PYTHONDONTWRITEBYTECODE
# Tracing and compiling allocate many small blocks, which mimalloc does faster than glibc.
export GLIBC_TUNABLES=${GLIBC_TUNABLES-glibc.malloc.hugetlb=1:glibc.malloc.tcache_count=1000}
find_mimalloc() {
  local found
  found=$(/sbin/ldconfig -p 2> /dev/null | awk '$1 == "libmimalloc.so.2" { print $NF; exit }' || true)
  [ -z "$found" ] || export LD_PRELOAD=${LD_PRELOAD-$found}
}
find_mimalloc

scratch=$(mktemp -d)
job=""
clean_up() {
  [ -z "$job" ] || kill -- "-$job" 2> /dev/null || true
  rm -rf "$scratch"
}
trap clean_up EXIT

step() {
  printf '\n== %s (at %d:%02d)\n' "$1" $((SECONDS / 60)) $((SECONDS % 60))
}

# Starts a command in the background, in a process group of its own, and holds back its output.
# Its low priority lets it use the time in which tests wait.
beside() {
  set -m
  "$@" < /dev/null > "$scratch/output" 2>&1 &
  job=$!
  set +m
  renice -n 5 -g "$job" > /dev/null 2>&1 || true
}

# Waits for that command, prints its output, and fails if it failed.
finish() {
  local status=0
  wait "$job" || status=$?
  job=""
  cat "$scratch/output"
  [ "$status" = 0 ] || exit "$status"
  step "passed"
}
