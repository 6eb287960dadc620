"""Tests the soak's budget and resumption with small real jobs."""

import contextlib
import io
import math
import tempfile
import unittest
from pathlib import Path

import jobs
from scheduler import Job, Lane, Queue, Result, with_prerequisites
from soak import Progress

LANE = Lane("test", 1)


class SoakTest(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.setup = [Job("build", LANE, "true")]
        self.jobs = [
            Job(name, LANE, f"echo $QUORING_SEED; test ! -e {self.folder}/{name}", ["build"])
            for name in "abc"
        ]

    def soak(self, revision: str, budget: float = math.inf) -> dict[str, Result]:
        """Runs the jobs that are due. The time ends after `budget` results."""
        progress = Progress(self.folder / "progress.json", revision)

        def record(result: Result) -> None:
            progress.record(result)
            if len(queue.results) >= budget:
                queue.deadline_s = 0

        due = with_prerequisites(progress.due(self.jobs), self.setup)
        queue = Queue(due, self.folder, on_result=record)
        with contextlib.redirect_stdout(io.StringIO()):
            return {result.job.name: result for result in queue.run()}

    def test_soak_resumes_after_its_budget_and_builds_again(self) -> None:
        self.assertEqual(list(self.soak("1", budget=2)), ["build", "a"])
        self.assertEqual(list(self.soak("1")), ["build", "b", "c"])
        self.assertEqual(list(self.soak("1")), [])

    def test_short_soaks_of_changing_sources_reach_every_job(self) -> None:
        names = [list(self.soak(revision, budget=2))[1] for revision in "12345"]
        self.assertEqual(names, ["a", "b", "c", "a", "b"])

    def test_failed_job_keeps_its_seed_until_it_passes(self) -> None:
        (self.folder / "b").touch()
        first = self.soak("1")
        self.assertEqual([name for name, it in first.items() if not it.passed], ["b"])
        self.assertEqual(first["b"].output, f"{first['b'].job.seed}\n")
        self.assertEqual(list(self.soak("1")), ["build", "b"])
        (self.folder / "b").unlink()
        second = self.soak("2")
        self.assertEqual(second["b"].output, first["b"].output)
        self.assertNotEqual(second["a"].output, first["a"].output)
        self.assertNotEqual(self.soak("3")["b"].output, first["b"].output)

    def test_failed_build_fails_its_jobs_in_any_order(self) -> None:
        self.setup = [Job("build", LANE, "false")]
        self.jobs.insert(0, Job("last", LANE, "true", ["build"], after=["c"]))
        self.assertEqual([it.passed for it in self.soak("1").values()], [False] * 5)

    def test_gate_has_one_build_and_no_fresh_seed(self) -> None:
        gate = with_prerequisites(jobs.GATE, jobs.SETUP)
        self.assertEqual([job.name for job in gate if job.lane == jobs.BUILD], [jobs.DEBUG])
        for job in gate:
            self.assertNotIn("QUORING_SEED", job.command)
            if any(name in job.command for name in ("simulate", "differential", "fuzz")):
                self.assertRegex(job.command, r"--seed \d+")

    def test_gate_runs_the_command_of_the_readme(self) -> None:
        command = next(job.command for job in jobs.GATE if job.name == "tests")
        self.assertRegex(Path("README.md").read_text(), rf"(?m)^{command} +#")

    def test_job_names_are_unique_and_known(self) -> None:
        every = [*jobs.SETUP, *jobs.GATE, *jobs.SOAK]
        names = {job.name for job in every}
        self.assertEqual(len(names), len(every))
        self.assertLessEqual({name for job in every for name in (*job.needs, *job.after)}, names)
