"""The cluster templates, run against mock gcloud, srun and scontrol commands."""

import os
import re
import shlex
import subprocess

import pytest
import yaml

from jaxdist.cli.launch import TEMPLATES

SECONDS = 60

# Two hosts, each a folder. As after an ssh error, every command is sent REPEAT times.
GCLOUD = """
[[ "$1 $2 $3" == "compute tpus tpu-vm" && "$*" == *" --zone=zone --worker=all"* ]] || exit 99
for host in host0 host1; do
    mkdir -p $host
    case $4 in
    scp) cp "$5" "$host/${6#pod:}" ;;
    ssh) for _ in $(seq "${REPEAT:-1}"); do (cd $host; bash -c "${8#--command=}") || exit; done ;;
    esac
done
"""
# Records its arguments, and exits with the next of STATUSES.
JAXDIST = """
printf '<%s>' "$@"; echo " ${JAX_COORDINATOR_ADDRESS:-detected}"
echo >>starts
statuses=($STATUSES)
exit "${statuses[$(wc -l <starts) - 1]}"
"""
# Reports through a pipe that it has started, and saves on SIGTERM.
TRAINING = """
trap 'kill $!; echo saved; exit 75' TERM
sleep 60 9>&- &
echo >../ready
wait
"""


@pytest.fixture
def shell(tmp_path):
    """Runs a template in `tmp_path`, with the given shell scripts as commands."""
    (tmp_path / "bin").mkdir()

    def run(template, words, commands=(), **variables):
        for name, script in {"gcloud": GCLOUD, **dict(commands)}.items():
            (tmp_path / "bin" / name).write_text(f"#!/bin/bash\n{script}\n")
            (tmp_path / "bin" / name).chmod(0o755)
        return subprocess.run(
            ["bash", TEMPLATES / template, *shlex.split(words)],
            cwd=tmp_path,
            env={"PATH": f"{tmp_path / 'bin'}:{os.environ['PATH']}", **variables},
            capture_output=True,
            text=True,
            timeout=SECONDS,
            check=False,
        )

    return run


def with_environment(folder):
    (folder / ".venv/bin").mkdir(parents=True)
    (folder / ".venv/bin/activate").touch()
    return folder


@pytest.fixture
def hosts(tmp_path):
    return [with_environment(tmp_path / f"host{i}/jaxdist") for i in range(2)]


def final_log(host):
    """The lines of a host's log, once its supervisor has released the lock."""
    subprocess.run(["flock", host / "lock", "true"], timeout=SECONDS, check=True)
    return (host / "logs/latest.log").read_text().splitlines()


@pytest.mark.parametrize(
    ("source", "requirement"),
    [
        ("dist/jaxdist-1-py3-none-any.whl", "../jaxdist-1-py3-none-any.whl[train,tpu,gcs]"),
        ("git+file:///a/j@v1", "jaxdist[train,tpu,gcs] @ git+file:///a/j@v1"),
        ("", ".[train,tpu,gcs]"),
    ],
)
def test_tpu_install(source, requirement, shell, tmp_path):
    for folder in ("dist", "jaxdist"):
        (tmp_path / folder).mkdir()
    for file in ("dist/jaxdist-1-py3-none-any.whl", "constraints.txt"):
        (tmp_path / file).touch()
    commands = {"python3": 'echo "${!#}"', "git": "tar -cz constraints.txt"}
    done = shell("tpu_pod.sh", f"install pod zone {source}", commands)
    assert (done.returncode, done.stdout.splitlines()) == (0, ["uv", ".venv", requirement] * 2)
    if not source.startswith("git+"):
        uploaded = requirement.partition("[")[0] if source else "constraints.txt"
        assert (tmp_path / "host1/jaxdist" / uploaded).is_file()


@pytest.mark.parametrize(
    "words", ["install pod zone", "install pod zone jaxdist", "run pod zone", "strat pod zone", ""]
)
def test_tpu_bad_arguments_reach_no_host(words, shell, tmp_path):
    done = shell("tpu_pod.sh", words)
    assert done.returncode == 2
    assert "SOURCE" in done.stderr
    assert not (tmp_path / "host0").exists()


@pytest.mark.parametrize("statuses", ["0", "2", "3", "75 1 0", "1 1 1"])
def test_tpu_run_restarts_only_what_may_succeed(statuses, shell, hosts):
    settings = {"STATUSES": statuses, "RESTARTS": "2", "PAUSE": "0", "REPEAT": "2"}
    words = "run pod zone jaxdist train --with 'a  $b'"
    assert shell("tpu_pod.sh", words, {"jaxdist": JAXDIST}, **settings).returncode == 0
    for host in hosts:
        log = final_log(host)
        start = "<train><--with><a  $b><--unfinished_status><75> detected"
        assert log[::2] == [start] * len(statuses.split())
        assert log[-1] == f"tpu_pod: exited with status {statuses.split()[-1]}"


def test_tpu_run_is_detached_and_stops_without_a_restart(shell, hosts):
    for host in hosts:
        os.mkfifo(host.parent / "ready")
    for _ in range(2):  # the same command resumes
        try:
            done = shell("tpu_pod.sh", "run pod zone training", {"training": TRAINING})
            assert done.returncode == 0
            for host in hosts:
                subprocess.run(["cat", host.parent / "ready"], timeout=SECONDS, check=True)
            assert shell("tpu_pod.sh", "status pod zone").stdout.count(": running") == 2
            assert "stop it first" in shell("tpu_pod.sh", "run pod zone true").stderr
        finally:
            assert shell("tpu_pod.sh", "stop pod zone").returncode == 0
        assert shell("tpu_pod.sh", "status pod zone").stdout.count(": not running") == 2
        for host in hosts:
            assert final_log(host) == ["saved", "tpu_pod: exited with status 75"]
    assert len(list(hosts[0].glob("logs/2*.log"))) == 2


@pytest.mark.parametrize(
    ("status", "restarts", "requeued"),
    [(75, 0, True), (1, 9, True), (75, 10, False), (0, 0, False), (2, 0, False), (3, 0, False)],
)
def test_slurm_requeues_only_what_may_succeed(status, restarts, requeued, shell, tmp_path):
    with_environment(tmp_path)
    (tmp_path / "summary.json").touch()  # of the same run, before it was made longer
    commands = {"srun": f'echo "$@"; exit {status}', "scontrol": 'echo "$@"'}
    job = {"SLURM_CPUS_PER_TASK": "8", "SLURM_JOB_ID": "77", "SLURM_RESTART_COUNT": str(restarts)}
    done = shell("slurm.sbatch", ". --seed 1", commands, **job)
    first, *others = done.stdout.splitlines()
    assert first.endswith("-m jaxdist train --workdir . --unfinished_status 75 --seed 1")
    assert others == (["requeue 77"] if requeued else [])
    assert done.returncode == status


@pytest.mark.parametrize("name", ["jobset.yaml", "jobset_tpu.yaml"])
def test_a_jobset_restarts_only_what_may_succeed(name):
    jobset = yaml.safe_load((TEMPLATES / name).read_text())
    (replicated,) = jobset["spec"]["replicatedJobs"]
    job = replicated["template"]["spec"]
    pod = job["template"]["spec"]
    (container,) = pod["containers"]
    (of_pod,), (of_set,) = (
        job["podFailurePolicy"]["rules"],
        jobset["spec"]["failurePolicy"]["rules"],
    )
    final = {"containerName": container["name"], "operator": "In", "values": [2, 3]}
    assert of_pod == {"action": "FailJob", "onExitCodes": final}
    assert (of_set["action"], of_set["onJobFailureReasons"]) == ("FailJobSet", ["PodFailurePolicy"])
    assert re.fullmatch(r"[A-Za-z]\w*", of_set["name"])  # the API allows no hyphens
    assert "--unfinished_status=75" in container["command"]
    assert (job["backoffLimit"], pod["restartPolicy"]) == (0, "Never")
    assert job["parallelism"] == job["completions"]
    if topology := pod.get("nodeSelector", {}).get("cloud.google.com/gke-tpu-topology"):
        rows, columns = map(int, topology.split("x"))
        chips = container["resources"]["limits"]["google.com/tpu"]
        assert rows * columns == job["parallelism"] * chips
    else:
        variables = {each["name"]: each.get("value") for each in container["env"]}
        assert variables["JAX_NUM_PROCESSES"] == str(job["parallelism"])
        name = jobset["metadata"]["name"]
        first = f"{name}-{replicated['name']}-0-0.{name}:"
        assert variables["JAX_COORDINATOR_ADDRESS"].startswith(first)
