"""A correction makes only the drop of its record stale."""

import shutil

from tests.pipelines.test_corrections import read_texts
from tests.pipelines.test_corrections_follow import LOOSE, write_image

import nextscale
from nextscale.assets.home import drop_corrections

ASSETS = ("t2i/corrected", "understanding/corrected", "tokens/t2i")


def list_stale(project):
    """Return the asset and the number of the drop of each corrected or tokenized output that is not fresh."""
    own = (one for one in project.status() if one.asset in ASSETS and one.state != "fresh")
    return {(one.asset, int(one.partition[4:8])) for one in own}


def test_a_correction_leaves_the_other_drop_fresh(ray_session, tmp_path, monkeypatch):
    images = tmp_path / "images"
    for number in range(6):
        write_image(
            images / f"{number}.jpg", number, f"a red kite, number {number}", side=20 if number == 5 else 64
        )
    settings = {
        "sources.t2i": {"kind": "folder", "uri": str(images), "shard_records": 3, "drop_shards": 1},
        "curation.t2i.filters": LOOSE,
        "curation.understanding": {"rewritten": 0, "knowledge": 0, "inverted": 1, "text_rich": None},
        "replay": None,
    }
    project = nextscale.Project("finetune", tmp_path / "home", settings)

    def rebuild(drop, assets=ASSETS):
        with monkeypatch.context() as patch:
            patch.delattr(drop_corrections, "hash_drop_corrections")  # The hashes must come from the cache.
            assert list_stale(project) == {(asset, drop) for asset in assets}
        project.run(",".join(ASSETS))
        assert not list_stale(project)

    project.run("t2i/captioned")
    project.correct([{"record": "0.jpg", "text": "a boat"}])
    (images / "0.txt").write_text("an edited kite")  # The correction has to follow its record.
    project.run(",".join(ASSETS))
    assert read_texts(project, "t2i/captioned")["0.jpg"] == ["a boat"]
    project.correct([{"record": "5.jpg", "action": "keep"}, {"record": "5.jpg", "text": "a small kite"}])
    rebuild(1)
    project.correct([{"record": "0.jpg", "text": "a ship"}])
    rebuild(0)
    texts = read_texts(project, "t2i/captioned")
    assert (texts["0.jpg"], texts["5.jpg"]) == (["a ship"], ["a small kite"])
    project.correct([{"record": "4.jpg", "action": "reject"}], "understanding")
    rebuild(1, ["understanding/corrected"])
    project.undo()
    project.apply_corrections()
    rebuild(1, ["understanding/corrected"])
    shutil.rmtree(tmp_path / "home/cache")
    assert not list_stale(project)
