"""schemathesis sends generated requests, and compares each response with the served document."""

import os
import sys

from openapi_spec_validator import OpenAPIV31SpecValidator

from cluster import Cluster

CHECKS = (
    "not_a_server_error,status_code_conformance,content_type_conformance,"
    "response_schema_conformance,unsupported_method"
)

# Long polls and topics with thousands of partitions would only make the run slow.
HOOKS = """
import schemathesis

@schemathesis.hook
def before_call(ctx, case, **kwargs):
    for values in (case.query, case.body):
        for name in ("wait_ms", "partitions"):
            if isinstance(values, dict) and str(values.get(name)).isdecimal():
                values[name] = min(int(values[name]), 2)
"""


def test_responses_conform_to_the_document(tmp_path):
    seed = os.environ.get("SEED", "1")
    print(f"to repeat: SEED={seed} bash scripts/scenes.sh test_openapi.py")
    (tmp_path / "hooks.py").write_text(HOOKS)
    with Cluster(tmp_path, "-n", 1, SCHEMATHESIS_HOOKS="hooks") as cluster:
        cluster.topic(2, "flights", events="indexed")
        cluster.call(
            "POST", "topics/flights/events", cluster.quipu("demo", "--print-events").encode()
        )
        url = f"{cluster.urls[0]}/openapi.json"
        OpenAPIV31SpecValidator(cluster.http.request("GET", url).json()).validate()
        command = [sys.executable, "-m", "schemathesis.cli", "run", url, "--checks", CHECKS]
        command += ["--seed", seed, "--max-examples", 20, "--phases", "examples,coverage,fuzzing"]
        # A stream never ends. The deletion comes last, so that the other calls find the flights.
        # Without its server, SQL answers 501; sql/tests has that call.
        print(cluster.run(*command, "--exclude-operation-id-regex", "follow|delete_topic|sql"))
        print(cluster.run(*command, "--include-operation-id", "delete_topic"))
