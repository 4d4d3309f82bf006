"""The default detector, with its published weights."""

import pytest
from tests.published import DETR

from nextscale.jobs.reinforce.detector import Detector, require_detector
from nextscale.jobs.reinforce.settings import ObjectsReward
from nextscale.jobs.sample_data.scenes.truth import Truth


@pytest.mark.filterwarnings("error::UserWarning")
def test_it_loads_from_the_cache_without_a_word_and_knows_the_classes_of_geneval(published, capfd):
    reward = ObjectsReward(detector=published(DETR), colours=None)
    require_detector(reward, "reward")
    detector = Detector(reward, "reward")
    for kind, is_known in (("zebra", True), ("tv remote", True), ("unicorn", False)):
        truth = Truth.model_validate({"tag": "", "include": [{"class": kind, "count": 1}]})
        assert detector.knows(truth) is is_known
    assert capfd.readouterr() == ("", "")
