"""Runs jobs as soon as their prerequisites have passed and their lane has room."""

import math
import os
import re
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

FAILURE = re.compile(r"FAILED|panicked at|^error|^VIOLATION|^repeat:")


@dataclass(frozen=True)
class Lane:
    """A kind of job: how many of them run at once, and at which priority."""

    name: str
    width: int
    nice: int = 0


@dataclass(frozen=True)
class Job:
    name: str
    lane: Lane
    command: str
    needs: Sequence[str] = ()
    # Jobs that must have ended first, with any result, if they are selected at all.
    after: Sequence[str] = ()
    # The command's QUORING_SEED. Only the jobs of the soak have one.
    seed: int | None = None


@dataclass(frozen=True)
class Result:
    job: Job
    passed: bool
    output: str
    start_s: float = 0
    wall_s: float = 0
    cpu_s: float = 0

    def excerpt(self) -> str:
        """The lines that explain a failure, and the end of the output."""
        lines = self.output.splitlines()
        found = [at for at, line in enumerate(lines) if FAILURE.search(line)]
        chosen = [line for at in found[:20] for line in lines[at : at + 2]] + lines[-12:]
        return "\n".join(line[:600] for line in chosen)


def with_prerequisites(jobs: Sequence[Job], known: Sequence[Job]) -> list[Job]:
    """Adds the known jobs that these need. A known job is listed after those that it needs."""
    chosen = {job.name for job in jobs}
    needed = {name for job in jobs for name in job.needs}
    for job in reversed(known):
        if job.name in needed:
            needed.update(job.needs)
    return [job for job in known if job.name in needed - chosen] + list(jobs)


class Queue:
    """Earlier jobs start first. None starts after the deadline, a time of `time.monotonic`."""

    def __init__(
        self,
        jobs: Sequence[Job],
        logs: Path,
        deadline_s: float = math.inf,
        on_result: Callable[[Result], None] = lambda _: None,
    ) -> None:
        self.deadline_s = deadline_s
        self.on_result = on_result
        self.names = {job.name for job in jobs}
        self.waiting = list(jobs)
        self.running: dict[int, tuple[Job, subprocess.Popen[bytes], float]] = {}
        self.results: dict[str, Result] = {}
        self.logs = logs
        self.start_s = time.monotonic()

    def run(self) -> list[Result]:
        self.start_ready_jobs()
        while self.running:
            self.finish_one_job()
            self.start_ready_jobs()
        assert not self.waiting or self.is_overdue(), f"jobs wait for each other: {self.waiting}"
        return sorted(self.results.values(), key=lambda result: result.start_s)

    def start_ready_jobs(self) -> None:
        if self.is_overdue():
            return
        for job in list(self.waiting):
            earlier = [*job.needs, *self.names.intersection(job.after)]
            if any(name not in self.results for name in earlier):
                continue
            if failed := [name for name in job.needs if not self.results[name].passed]:
                self.waiting.remove(job)
                self.results[job.name] = Result(job, False, f"not run: {failed[0]} failed")
                self.start_ready_jobs()  # A job that is listed earlier may come after this one.
                return
            elif sum(it.lane == job.lane for it, *_ in self.running.values()) < job.lane.width:
                self.waiting.remove(job)
                self.start(job)

    def start(self, job: Job) -> None:
        command = ["nice", "-n", str(job.lane.nice), "bash", "-c", job.command]
        env = os.environ | ({} if job.seed is None else {"QUORING_SEED": str(job.seed)})
        with self.log(job).open("wb") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=env
            )
        self.running[process.pid] = (job, process, self.elapsed_s())

    def finish_one_job(self) -> None:
        pid, status, usage = os.wait4(-1, 0)
        if pid not in self.running:
            return  # An orphan, which a container's first process inherits.
        job, process, start_s = self.running.pop(pid)
        process.returncode = os.waitstatus_to_exitcode(status)
        output = self.log(job).read_text(errors="replace")
        wall_s, cpu_s = self.elapsed_s() - start_s, usage.ru_utime + usage.ru_stime
        self.results[job.name] = Result(job, status == 0, output, start_s, wall_s, cpu_s)
        self.on_result(self.results[job.name])
        verdict = "passed" if status == 0 else "FAILED"
        print(f"== {job.name}: {verdict} in {wall_s:.0f} s, {cpu_s:.0f} s of CPU")
        print(output, end="", flush=True)

    def log(self, job: Job) -> Path:
        return self.logs / f"{job.name}.log"

    def is_overdue(self) -> bool:
        return time.monotonic() >= self.deadline_s

    def elapsed_s(self) -> float:
        return time.monotonic() - self.start_s
