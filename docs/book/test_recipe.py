"""Runs the tests of docs/shield/recipe.go, which .ci/setup builds. `cargo slow-test recipe_for` runs the others."""

import unittest

from pykit import ROOT, Cluster, need, node_binary, run

GO_TESTS = str(ROOT / "target/ci-go-recipe")


class Recipe(unittest.TestCase):
    def test_recipe_for_go_loads_once_in_both_modes(self):
        need(GO_TESTS)
        flags = ["--shield-rules=page: STALE 5m LEASE 60s", "--threads=1", "--suspicion-timeout=20s"]
        node = self.enterContext(Cluster(*flags, binary=node_binary("debug"), patience_s=240)).add(2)[0]

        for mode, port in {"plain": node.port, "cluster": node.redirect_port}.items():
            run(GO_TESTS, env={"MODE": mode, "ADDRESS": f"127.0.0.1:{port}"})
