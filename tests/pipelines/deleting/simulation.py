"""A home with four sources, the moves that a user can make in it, and the checks after each move.

A move is a method with the decorator `move`. A move that needs a certain state, such as a source that is
away, first makes the moves that lead to that state. Violations do not stop the simulation. They are
collected in its log, below the move that caused them.
"""

import json
import random
from collections import defaultdict
from functools import wraps
from itertools import count, cycle
from pathlib import Path

from tests.pipelines.deleting import oracle
from tests.pipelines.deleting.commands import KILLED, Commands, list_mutations
from tests.pipelines.deleting.sources import NOUNS, Source
from tests.pipelines.test_random_changes import SETTINGS
from tests.unified_inputs import as_options

LAST_STAGES = {
    "t2i": "t2i/captioned",
    "edit": "edit/mixed",
    "web": "web/interleaved",
    "video": "video/interleaved",
}
CURATE = ("run", "--select", ",".join(LAST_STAGES.values()))
TRAIN = ("run", "--select", "training/finetune")
FIRST_RECORDS = {"t2i": 5, "edit": 3, "web": 3, "video": 3}
CLEAN_OPTIONS = ("--stale", "--checkpoints", "--prune-images", "--compact")
RECIPE = SETTINGS | {
    "sources.t2i.shard_records": 2,
    "sources.edit": {"kind": "pairs", "uri": "edits", "shard_records": 2},
    "sources.web": {"kind": "pages", "uri": "pages", "shard_records": 2},
    "sources.video": {"uri": "clips", "shard_records": 2},
    "curation.video.max_frames": 2,
    "tokens.min_psnr": 0,
    "stages.finetune.mixture": dict.fromkeys(NOUNS, 1),
    "stages.finetune.steps": 1,
}

SEQUELS = {
    "purge_while_away": ("clean",),
    "kill_purge": ("clean",),
    "set_new_dates": ("curate", "clean"),
    "delete_record": ("curate", "clean_compact"),
}
"""The moves that often follow a card, because a shuffle rarely gives these risky sequences."""

MOVES = {}
"""How often the deck has each kind of move, by the name of its method."""


def move(cards=1):
    """Declare a move, after which the invariants are checked. It returns False if it had no effect."""

    def declare(method):
        MOVES[method.__name__] = cards

        @wraps(method)
        def play(self, *arguments):
            has_effect = method(self, *arguments) is not False
            if has_effect:
                self.played.add(method.__name__)
            self.check_invariants()
            return has_effect

        return play

    return declare


class Simulation:
    """A seeded sequence of moves in one home.

    Args:
        shares_always: False leaves `share_images` at its default, with which small tars have no index.
        has_links: False refuses hard links, as exFAT does.
        is_short: whether to make most kinds of move only once, and to trace fewer records after each.
    """

    def __init__(self, root, seed, shares_always=True, has_links=True, is_short=False):
        self.root, self.home, self.rng, self.numbers = root, root / "home", random.Random(seed), count()
        self.recipe = {key: value for key, value in RECIPE.items() if shares_always or key != "share_images"}
        self.commands, self.contents = Commands(self.home, has_links), oracle.HomeContents(self.home)
        self.sources = {family: Source(root, family) for family in NOUNS}
        # Most moves concern one family, so that they interact. Purges visit all families in turn.
        self.focus = list(NOUNS)[seed % len(NOUNS)]
        self.purge_order = cycle([*self.rng.sample(list(NOUNS), len(NOUNS)), self.focus])
        self.changed = []
        """The records with another caption than at first. Moves prefer them, because they have history."""
        self.models, self.lineages, self.removable_models = {}, {}, set()
        self.interrupted = {}
        """The arguments of each killed clean or purge that has not been repeated, and the purge's record."""
        self.just_killed = None
        """The record of a killed purge, if a catalogue knew it and nothing has been deleted since."""
        self.images, self.is_deleting = set(), False
        self.is_short, self.trace_order = is_short, []
        self.log, self.violations = [f"seed {seed}"], defaultdict(list)
        self.line_numbers = count(1)
        self.played, self.purged_families = set(), set()

    def play(self):
        """Train a first model, make the moves of a shuffled deck, and check the final dataset."""
        for family, number in FIRST_RECORDS.items():
            for _ in range(number):
                self.sources[family].add(next(self.numbers))
        self.train("--recipe", "finetune", *as_options(self.recipe))
        assert self.lineages, "the first training has failed"
        assert all(record.images and set(record.images) <= self.images for record in self.records)
        assert all(len(set(self.contents.derived[one.stem].values())) > 1 for one in self.records)
        deck = [name for name, cards in MOVES.items() for _ in range(cards)]
        deck = [*dict.fromkeys(deck), "purge"] if self.is_short else deck  # A purge for each family.
        for name in self.rng.sample(deck, len(deck)):
            getattr(self, name)()
            if name in SEQUELS and self.rng.random() < (0.4 if self.is_short else 0.6):
                for sequel in SEQUELS[name]:
                    getattr(self, sequel)()
        # A refused clean, or a command that ended before its kill, gets another chance in a healthy home.
        for name in [*MOVES] * 2:
            if name not in self.played:
                self.reach_all_sources()
                self.change_caption()
                getattr(self, name)()
        self.finish()

    def finish(self):
        self.reach_all_sources()
        while self.interrupted:
            self.repeat_killed_command()
        self.train()
        self.report("lineage", oracle.check_lineage(self.lineages, self.records, self.trace))
        for family, source in self.sources.items():
            folder = self.root / f"export-{family}"
            done = self.call("export-dataset", "-o", folder.name, "--family", family, "--format", "parquet")
            self.require_success("dataset", done)
            self.report("dataset", oracle.check_export(folder, source.records))

    # Changes to the sources

    @move(cards=3)
    def change_caption(self, record=None):
        self.changed.append(
            record := record or self.choose_record(self.choose_reachable_source().list_live())
        )
        self.sources[record.family].write_caption(record, next(self.numbers))
        self.note(f"change the caption of {record.stem}")

    @move(cards=2)
    def set_new_dates(self):
        (source := self.choose_reachable_source()).set_dates(1_700_000_000 + 1000 * next(self.numbers))
        self.note(f"give the files of {source.family} new dates")

    @move(cards=2)
    def add_record(self, source=None):
        self.note(f"add {(source or self.choose_reachable_source()).add(next(self.numbers)).stem}")

    @move(cards=2)
    def delete_record(self):
        record = self.choose_record((source := self.choose_reachable_source()).list_live())
        if len(source.list_live()) <= 2:
            self.add_record(source)
        source.delete(record)
        self.note(f"delete {record.stem}")

    @move()
    def rename_source_away(self):
        self.take_away(self.choose_reachable_source(), "renamed away")

    @move()
    def unmount_source(self):
        self.take_away(self.choose_reachable_source(), "empty mount point")

    @move()
    def break_link_to_source(self):
        self.take_away(self.choose_reachable_source(), "broken link")

    @move()
    def move_source(self):
        (source := self.choose_reachable_source()).move(next(self.numbers))
        self.note(f"move the source of {source.family} to {source.folder.name}")

    @move(cards=0)
    def bring_source_back(self, source=None):
        source = source or self.take_away(self.choose_reachable_source(), "renamed away")
        source.come_back()
        self.note(f"the source of {source.family} comes back")

    @move(cards=0)
    def name_moved_sources(self):
        if not any(source.outage == "moved" for source in self.sources.values()):
            self.move_source()
        for source in self.list_away():
            if source.outage != "moved":
                self.bring_source_back(source)
        options = []
        for source in self.list_away():
            options += ["--set", f"sources.{source.family}.uri={source.folder}"]
            source.outage = None
        self.start_run((*CURATE, *options))

    def take_away(self, source, outage):
        source.disappear(outage)
        self.note(f"the source of {source.family} disappears: {outage}")
        return source

    def reach_all_sources(self):
        if any(source.outage == "moved" for source in self.list_away()):
            self.name_moved_sources()
        for source in self.list_away():
            self.bring_source_back(source)

    # Runs

    @move()
    def curate(self):
        self.reach_all_sources()
        self.start_run(CURATE)

    @move()
    def curate_while_away(self):
        if not self.list_away():
            self.unmount_source()
        self.start_run(CURATE)

    @move(cards=2)
    def train(self, *options):
        self.reach_all_sources()
        self.start_run((*TRAIN, *options))

    @move()
    def kill_curation(self):
        self.reach_all_sources()
        self.change_caption()
        return self.start_run(CURATE, kill=(self.rng.randint(1, 40), ""))

    @move()
    def kill_training(self):
        self.reach_all_sources()
        self.change_caption()
        area = self.rng.choice(("tokens", "packs", "checkpoints"))
        return self.start_run(TRAIN, kill=(self.rng.randint(1, 4), area))

    def start_run(self, arguments, kill=None):
        """Run or kill `nextscale run`, note which families are curated, and return whether it was killed."""
        earlier = oracle.list_finished(self.home)
        done = self.call(*arguments, kill=kill)
        if not self.list_away() and done.returncode != KILLED:
            self.require_success("run", done)
        for family, source in self.sources.items():
            outputs = oracle.list_finished(self.home, LAST_STAGES[family])
            if source.outage:
                new = (outputs | oracle.list_finished(self.home, f"{family}/scored")) - earlier
                known = {record.stem for record in source.list_live() if record.is_curated}
                lacking = (one.relative_to(self.home) for one in new if known - oracle.read_kept(one))
                self.report("last copy", (f"{one} lacks records of an unreachable source" for one in lacking))
            elif done.returncode == 0 or any(self.is_up_to_date(one, source) for one in outputs):
                for record in source.records:
                    record.is_curated, record.has_left = not record.is_deleted, record.is_deleted
        return done.returncode == KILLED

    @staticmethod
    def is_up_to_date(output, source):
        purged = {record.stem for record in source.records if record.may_be_purged}
        return oracle.read_kept(output) - purged == {record.stem for record in source.list_live()}

    # Cleaning

    @move()
    def clean(self):
        return self.start_clean()

    @move()
    def clean_stale(self):
        return self.start_clean("--stale")

    @move()
    def clean_checkpoints(self):
        return self.start_clean("--checkpoints")

    @move()
    def clean_compact(self):
        return self.start_clean("--compact")

    @move()
    def clean_prune_images(self):
        self.curate()  # Pruning requires curation to be up to date.
        return self.start_clean("--prune-images")

    @move()
    def clean_model(self):
        if len(self.lineages) < 2:  # Another model must stay, so that there is a lineage to damage.
            self.reach_all_sources()
            self.change_caption()
            self.train()
        return bool(names := self.list_stale_models()) and self.start_clean(self.rng.choice(names))

    @move()
    def clean_with_several_options(self):
        self.start_clean(*self.rng.sample(CLEAN_OPTIONS, self.rng.randint(2, 4)))

    @move()
    def kill_clean(self):
        options = self.rng.sample([*CLEAN_OPTIONS, *self.list_stale_models()[:1]], self.rng.randint(0, 2))
        if not (kill := self.choose_kill(("clean", "--yes", *options))):
            self.make_stale_outputs()
            kill = self.choose_kill(("clean", "--yes", *options))
        return bool(kill) and self.start_clean(*options, kill=kill)

    def make_stale_outputs(self):
        """Curate a record with two new captions in turn. No model needs the first of these outputs."""
        self.reach_all_sources()
        self.change_caption()
        self.curate()
        self.change_caption(record := self.changed[-1])
        self.curate()
        return record

    def start_clean(self, *options, kill=None):
        """Run or kill `nextscale clean`, and return whether it succeeded or was killed, as intended."""
        arguments = ("clean", "--yes", *options)
        done = self.call(*arguments, kill=kill)
        self.is_deleting, self.just_killed = True, None
        if done.returncode not in (0, KILLED):
            if not (self.list_away() or "--prune-images" in options):
                self.require_success("clean", done)
            return False
        self.removable_models |= {name for name in self.models if name in options or "--stale" in options}
        for record in self.records:
            record.is_pruned |= record.has_left and "--prune-images" in options
        if done.returncode == KILLED:
            self.interrupted[arguments] = None
        return done.returncode == (KILLED if kill else 0)

    # Purging

    @move(cards=2)
    def purge(self):
        return self.start_purge(*self.choose_purge())

    @move()
    def purge_while_away(self):
        arguments, record = self.choose_purge()
        if not (source := self.sources[record.family]).outage:
            self.take_away(source, self.rng.choice(("renamed away", "empty mount point", "broken link")))
        return self.start_purge((*arguments[:-1], record.name), record)

    @move()
    def purge_after_killed_clean(self):
        """Purge a record after a killed clean has removed a part of the outputs with its old caption."""
        record = self.make_stale_outputs()
        if len((source := self.sources[record.family]).list_live()) <= 2:
            self.add_record(source)
        self.start_clean(kill=self.choose_kill(("clean", "--yes")))
        was_killed = ("clean", "--yes") in self.interrupted
        self.check_invariants()
        return self.start_purge(("forget", "--purge", "--yes", record.name), record) and was_killed

    @move()
    def kill_purge(self):
        arguments, record = self.choose_purge()
        arguments = (*arguments[:-1], record.name)  # The source may have moved before the purge is repeated.
        return self.start_purge(arguments, record, kill=self.choose_kill(arguments) or (1, ""))

    @move()
    def repeat_killed_command(self):
        if not self.interrupted:
            return False
        record = self.interrupted.pop(arguments := next(iter(self.interrupted)))
        if record:
            self.start_purge(arguments, record)
            return True
        # A model that the killed command has already removed cannot be named again.
        options = [one for one in arguments[2:] if one in (*CLEAN_OPTIONS, *self.list_stale_models())]
        if not self.start_clean(*options):
            self.interrupted[arguments] = None
            self.check_invariants()
            self.curate()
            if not self.start_clean(*options):
                self.report("clean", ["a killed clean cannot be repeated, even after a run"])
            del self.interrupted[arguments]
        return True

    def choose_purge(self):
        """Choose a record with an image in the home. Return the command that purges it, and the record."""
        for _ in range(2 * len(NOUNS)):
            source = self.sources[next(self.purge_order)]
            if len(source.list_live()) <= 2 and not source.outage:
                self.add_record(source)
            stored = [one for one in source.records if self.images & {*one.images} and not one.may_be_purged]
            # A run fails if a family has no record left.
            if candidates := [one for one in stored if one.is_deleted or len(source.list_live()) > 1]:
                record = self.choose_record(candidates)
                by_path = self.rng.random() < 0.3 and not (source.outage or record.is_deleted)
                name = str(source.folder / record.name) if by_path else record.name
                return ("forget", "--purge", "--yes", name), record
        self.curate()
        return self.choose_purge()

    def start_purge(self, arguments, record, kill=None):
        """Run or kill a purge, and return whether it succeeded or was killed, as intended."""
        is_known = record is self.just_killed or oracle.is_catalogued(self.home, record)
        done = self.call(*arguments, kill=kill)
        self.is_deleting, self.just_killed = True, None
        if done.returncode == KILLED:
            record.may_be_purged, self.interrupted[arguments] = True, record
            self.just_killed = record if is_known else None
        elif done.returncode == 0 or (done.returncode == 1 and "could not be repacked" in done.stderr):
            record.may_be_purged = record.is_purged = True
        elif done.returncode == 1 and "unused frames of the clip" in done.stderr:
            # The manual states this limit. The remedy that the message gives must complete the purge.
            record.may_be_purged = True
            self.reach_all_sources()
            self.curate()
            self.require_success("purge", self.call(*arguments[:-1], record.name))
            record.is_purged = True
        elif "no such sample or record" not in done.stderr:
            record.may_be_purged = True
            self.require_success("purge", done)
        elif is_known or not record.is_deleted:
            self.require_success("purge", done)
        self.purged_families.add(record.family)
        return done.returncode == KILLED if kill else record.is_purged

    # Random choices

    @property
    def records(self):
        return [record for source in self.sources.values() for record in source.records]

    def list_away(self):
        return [source for source in self.sources.values() if source.outage]

    def list_stale_models(self):
        """Return the names of the models that `clean MODEL` accepts."""
        return [name for name, one in self.models.items() if one["state"] == "stale" and not one["pinned"]]

    def choose_reachable_source(self):
        if len(self.list_away()) == len(self.sources):
            self.reach_all_sources()
        sources = [source for source in self.sources.values() if not source.outage]
        return self.rng.choices(sources, [4 if one.family == self.focus else 1 for one in sources])[0]

    def choose_record(self, records):
        weights = [5 if one in self.changed or one.is_deleted else 1 for one in records]
        return self.rng.choices(records, weights)[0]

    def choose_kill(self, arguments):
        """Choose the file mutation at which to kill a command. Return None if it would delete nothing."""
        mutations = self.commands.rehearse(arguments)
        # Most mutations concern receipts and previews, but the dangerous mutations concern images.
        weights = [6 if one.endswith((".tar", ".index")) else 1 for one in mutations]
        return (self.rng.choices(range(len(mutations)), weights)[0] + 1, "") if len(mutations) > 3 else None

    # Commands and checks

    def call(self, *arguments, kill=None, is_logged=True):
        """Run a command, or kill it at the mutation `kill`, which is a number and a folder of the home."""
        done = self.commands.kill(arguments, *kill) if kill else self.commands.run(*arguments)
        command = " ".join(one for one in arguments if not one.startswith("--set="))
        command = command.replace(CURATE[-1], "<curation>")
        if done.returncode == KILLED:
            # Dagster captures the output of a step, so the last mutations of a run may be missing.
            self.note(f"{command}: killed at mutation {kill[0]}, {''.join(list_mutations(done)[-1:])}")
        elif is_logged:
            self.note(f"{command}: {describe_outcome(done)}")
        if any(sign in done.stdout + done.stderr for sign in ("Traceback (most", "This is a defect")):
            self.report("traceback", [f"{command}: {describe_outcome(done)}"])
        return done

    def require_success(self, invariant, done):
        if done.returncode:
            self.report(invariant, [f"`{done.args[0]}` must succeed: {describe_outcome(done)}"])

    def trace(self, record):
        """Return the names of the listed models that `nextscale trace` gives for a record."""
        done = self.call("trace", record.name, "--json", is_logged=False)
        documents = [] if done.returncode else json.loads(done.stdout)["documents"]
        folders = {Path(one["folder"]) for document in documents for one in document["checkpoints"]}
        return {name for name, model in self.models.items() if Path(model["folder"]) in folders}

    def update_models(self):
        """List the models, drop the lineage of removed models, and record the lineage of new models."""
        done = self.call("models", "--json", is_logged=False)
        self.require_success("lineage", done)
        if done.returncode:
            return
        self.models = {model["model"]: model for model in json.loads(done.stdout)["models"]}
        for name in self.lineages.keys() - self.models.keys():
            del self.lineages[name]
            if name not in self.removable_models:
                self.report("lineage", [f"{name} is gone, though no clean was asked to remove it"])
        self.removable_models &= self.models.keys()
        for name in [
            name for name, one in self.models.items() if one["finished"] and name not in self.lineages
        ]:
            self.lineages[name] = {record for record in self.records if name in self.trace(record)}
            self.log.append(f"        {name} was trained on {len(self.lineages[name])} records")
            if {record.family for record in self.lineages[name]} != set(NOUNS):
                self.report("lineage", [f"the lineage of the new model {name} lacks a family"])

    def choose_records_to_trace(self):
        """Return the records whose lineage to check now, which are the records that have waited longest.

        A trace takes a tenth of a second, so a move that deletes nothing is followed by a single trace.
        """
        trained_on = set().union(*self.lineages.values())
        records = [one for one in self.records if one in trained_on and not one.may_be_purged]
        waiting = [one for one in self.trace_order if one in records]
        queue = [one for one in records if one not in waiting] + waiting
        due = queue[: (4 if self.is_short else None) if self.is_deleting else 1]
        self.trace_order = queue[len(due) :] + due
        return due

    def check_invariants(self):
        self.update_models()
        self.contents.scan(self.records)
        before, self.images = self.images, self.contents.list_whole_images()
        away, trained_on = {one.family for one in self.list_away()}, set().union(*self.lineages.values())
        self.report("purge", oracle.check_purged(self.contents, self.records))
        self.report(
            "last copy",
            oracle.check_last_copies(before, self.images, self.records, away, trained_on, self.is_deleting),
        )
        self.report(
            "lineage", oracle.check_lineage(self.lineages, self.choose_records_to_trace(), self.trace)
        )
        if not self.interrupted:
            self.report("plain reading", oracle.check_plain_reading(self.home, self.records))
        self.is_deleting = False

    def note(self, line):
        self.log.append(f"{next(self.line_numbers):4}. {line.replace(f'{self.root}/', '')}")

    def report(self, invariant, messages):
        """Log the violations of an invariant. A violation that persists is logged only once."""
        for message in messages:
            if message not in self.violations.get(invariant, ()):
                self.violations[invariant].append(message)
                self.log.append(f"        VIOLATION of {invariant}: {message}")


def describe_outcome(done):
    errors = [line for line in done.stderr.splitlines() if line.startswith("error: ")]
    return ", ".join([f"exit code {done.returncode}", *errors[-1:]])
