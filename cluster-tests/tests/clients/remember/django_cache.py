"""Django's get_or_set, with the backend that the argument names. See mod.rs."""

import os
import sys

from django.conf import settings
from django.core.cache import cache

location = f"redis://127.0.0.1:{os.environ['PORT']}?socket_timeout=60"
settings.configure(CACHES={"default": {"BACKEND": sys.argv[1], "LOCATION": location}})

for line in sys.stdin:
    if line == "forget\n":
        cache.delete("page/7")
        print("forgotten", flush=True)
    else:
        print(cache.get_or_set("page/7", lambda: input("loading\n"), 1000), flush=True)
