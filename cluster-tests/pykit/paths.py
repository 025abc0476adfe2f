"""Where the sources and the binaries are."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


def node_binary(build="release"):
    """The binary that TEST_NODE_BINARY names, or else that of the build."""
    return Path(os.environ.get("TEST_NODE_BINARY", TARGET / build / "rondache")).absolute()
