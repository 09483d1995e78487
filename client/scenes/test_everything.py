"""The reference model of the whole product judges real nodes and clients for a minute."""

import os
import random

import pytest

import everything
from cluster import BIN, Cluster, run

pytestmark = pytest.mark.filterwarnings("ignore::quipu.QuipuWarning")


def test_all_features_on_the_same_topics_obey_the_model(tmp_path):
    seed = int(os.environ.get("QUIPU_SEED") or random.randrange(10**6))
    print(f"the same choices: QUIPU_SEED={seed} make test-http ARGS=test_everything.py")
    has_sql = "QUIPU_SQL" in os.environ
    with Cluster(tmp_path, *["--sql"] * has_sql) as cluster:
        history = everything.run(cluster, seed, seconds=60)
        history.save(tmp_path / "model.json")
        print(cluster.run(BIN / "quipu-sim", "judge", tmp_path / "model.json"))
    acknowledged = [it for it in history.model["appends"] if it["outcome"] == "Acknowledged"]
    records = (history.model["records"][it["records"]["start"]] for it in acknowledged)
    assert {it["features"][0] for it in records} >= {"Append", "Atomic", "KafkaTransaction"}
    paths = {it["path"] for it in history.model["reads"] if it["records"]}
    assert paths >= {"Fetch", "Filter", "KafkaCommitted", "KafkaUncommitted"}
    assert has_sql == any(it["records"] and "is_sql" in it for it in history.model["reads"])

    # The model must object if a read has its records at other offsets.
    for read in [it for it in history.model["reads"] if it["path"] == "Fetch"][::2]:
        for record in read["records"]:
            record["offset"] += 1
    history.save(tmp_path / "changed.json")
    with pytest.raises(AssertionError, match="BROKEN"):
        run(BIN / "quipu-sim", "judge", tmp_path / "changed.json")
