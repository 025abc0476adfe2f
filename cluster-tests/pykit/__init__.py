"""Processes, nodes and connections for the tests and scripts in Python. It needs only the standard library.

Python looks for packages beside the script or test that it runs. So each folder that uses this package has a symbolic
link to it, and nothing has to be installed.
"""

from .client import Client, Refusal, RefusedError, request
from .network import fetch, make_certificate, reserved_port
from .paths import ROOT, TARGET, node_binary
from .processes import Process, attempt, cpu_seconds, need, run, status_field, threads_of
from .servers import Cluster, Node, Server, Valkey
from .waiting import wait_for

__all__ = [
    "ROOT",
    "TARGET",
    "Client",
    "Cluster",
    "Node",
    "Process",
    "Refusal",
    "RefusedError",
    "Server",
    "Valkey",
    "attempt",
    "cpu_seconds",
    "fetch",
    "make_certificate",
    "need",
    "node_binary",
    "request",
    "reserved_port",
    "run",
    "status_field",
    "threads_of",
    "wait_for",
]
