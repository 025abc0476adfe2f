"""The program under test, and the helpers that these tests share with those of deployments."""

import os
import sys
from pathlib import Path

from pages import ROOT

sys.path.append(str(ROOT / "deploy/tests"))
from support import TARGET, Client, Refused, attempt, fetch, need, run, start, wait_until

PROGRAM = Path(os.environ.get("TEST_NODE_BINARY", TARGET / "debug/rondache")).resolve()


def make_certificate(key, certificate):
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
    run("openssl", "req", "-x509", *curve, "-subj", "/CN=node", "-keyout", key, "-out", certificate)
