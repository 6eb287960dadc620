"""The soak's progress, which lets a later run resume where an earlier one stopped."""

import hashlib
import json
import secrets
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from scheduler import Job, Result


def current_revision() -> str:
    """Identifies the tracked sources, with their uncommitted changes."""
    commands = (["git", "rev-parse", "HEAD^{tree}"], ["git", "diff", "HEAD"])
    outputs = (subprocess.run(it, stdout=subprocess.PIPE, check=True).stdout for it in commands)
    return hashlib.sha256(b"".join(outputs)).hexdigest()


def fresh_seed() -> int:
    return secrets.randbits(60)


class Progress:
    """Which jobs have passed at which revision. Every result is saved at once."""

    def __init__(self, file: Path, revision: str) -> None:
        self.file = file
        self.revision = revision
        saved = json.loads(file.read_text()) if file.exists() else {}
        # The job that passed longest ago comes first.
        self.passed: dict[str, str] = saved.get("passed", {})
        self.failed_seeds: dict[str, int] = saved.get("failed_seeds", {})

    def has_passed(self, job: Job) -> bool:
        return self.passed.get(job.name) == self.revision

    def due(self, jobs: Sequence[Job]) -> list[Job]:
        """The jobs that have not passed at this revision, those that have waited longest first.

        So short soaks of changing sources still reach every job. A failed job keeps its seed.
        """
        rank = {name: position for position, name in enumerate(self.passed)}
        due = [job for job in jobs if not self.has_passed(job)]
        due.sort(key=lambda job: rank.get(job.name, -1))
        return [replace(job, seed=self.failed_seeds.get(job.name, fresh_seed())) for job in due]

    def forget(self, jobs: Sequence[Job]) -> None:
        """Makes these jobs due again."""
        for job in jobs:
            self.passed.pop(job.name, None)

    def record(self, result: Result) -> None:
        job = result.job
        if job.seed is None:
            return  # A build or an installation.
        self.passed.pop(job.name, None)
        self.failed_seeds.pop(job.name, None)
        if result.passed:
            self.passed[job.name] = self.revision
        else:
            self.failed_seeds[job.name] = job.seed
        draft = self.file.with_suffix(".new")
        draft.write_text(json.dumps({"passed": self.passed, "failed_seeds": self.failed_seeds}))
        draft.replace(self.file)
