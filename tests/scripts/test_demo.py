"""Tests which k3s `make demo` selects, with a stub for hepto-node that prints its arguments."""

import sys

from test_runners import ROOT, RunnerTest

sys.path.insert(0, str(ROOT / "scripts"))

from prerequisites import Prerequisites

BY_NAME = Prerequisites({}).by_name
CACHED_K3S = f"target/downloads/{BY_NAME['k3s'].sources[0].key}"
CACHED_IMAGES = f"target/downloads/{BY_NAME['k3s-images'].sources[0].key}"
DEFAULTS = "--cache=target/demo --auto"


class DemoTest(RunnerTest):
    def setUp(self) -> None:
        super().setUp()
        self.stub("bin/cargo")
        self.stub("target/debug/hepto-node", 'echo "$*"; exit "${STATUS:-0}"')

    def arguments(self, *variables: str) -> str:
        return self.make("--silent", "demo", *variables).strip()

    def test_demo_downloads_k3s_by_default(self) -> None:
        self.assertEqual(self.arguments(), f"demo {DEFAULTS}")

    def test_files_of_make_download_are_used(self) -> None:
        self.stub(CACHED_K3S)
        self.assertEqual(self.arguments(), f"demo --k3s={CACHED_K3S} {DEFAULTS}")
        self.stub(CACHED_IMAGES)
        self.assertEqual(self.arguments(), f"demo --k3s={CACHED_K3S} --images={CACHED_IMAGES} {DEFAULTS}")

    def test_named_k3s_wins_and_does_not_get_the_cached_images(self) -> None:
        self.stub(CACHED_K3S)
        self.stub(CACHED_IMAGES)
        self.assertEqual(self.arguments("HEPTO_K3S=/k3s"), f"demo --k3s=/k3s {DEFAULTS}")
        variables = ["HEPTO_K3S=/k3s", "HEPTO_K3S_IMAGES=/images", "DEMO_ARGS=--k3s download --break"]
        self.assertEqual(self.arguments(*variables), f"demo --k3s download --break --images=/images {DEFAULTS}")

    def test_failed_demo_fails_the_target(self) -> None:
        self.make("demo", "STATUS=1", succeeds=False)
