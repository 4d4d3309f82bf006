"""A plug-in in its own process: whatever it does, the error names its line and other inputs get values."""

from __future__ import annotations

import shutil
import sys

import pytest
from tests.clocks import REPORT_HANG, skip_time_when_plugins_hang
from tests.waiting import child_process, is_running, wait_for_exit, wait_until

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import DiskFullError
from nextscale.infra.plugins.archive import archive_plugins
from nextscale.infra.plugins.host import Host, PluginError
from nextscale.infra.plugins.return_values import number
from nextscale.infra.plugins.settings import Plugin


def plugin(folder, text, name="f", **more):
    folder.mkdir(exist_ok=True)
    (folder / "mine.py").write_text(text)
    return Plugin(target=f"{folder}/mine.py:{name}", **more)


def details(values):
    return [one.detail if isinstance(one, PluginError) else one for one in values]


# The host takes a frame in "<string>" for the end of a stack dump, so the items get another file name.
EVALUATES = """\
import ctypes, os, sys, time
def f(items):
    print("noise")
    return [eval(compile(item, "item", "eval")) for item in items]
"""


@pytest.mark.integration
def test_each_bad_input_fails_alone_with_the_line(tmp_path):
    cases = {
        "1": 1.0,
        "1 / 0": "mine.py:4: ZeroDivisionError: division by zero",
        "sys.exit(3)": "mine.py:4: called sys.exit(3)",
        "os._exit(7)": "mine.py:4: crashed its process (exit status 7)",
        "ctypes.string_at(0)": "mine.py:4: crashed its process (Segmentation fault)",
        "float('nan')": "mine.py:2: returned nan, not a finite number",
        "None": "mine.py:2: returned None, not a number",
        "'0.5'": "mine.py:2: returned '0.5', not a number",
        "[1, 2]": "mine.py:2: returned a value of type list, not a number",
        "True": 1.0,
    }
    with Host(plugin(tmp_path, EVALUATES)) as host:
        assert details(host.each(list(cases), check=number)) == list(cases.values())


@pytest.mark.integration
def test_a_full_disk_is_not_the_fault_of_an_input(tmp_path, full_disk):
    write = f"open({str(full_disk / 'file')!r}, 'wb').write(bytes({{}}))".format
    with Host(plugin(tmp_path / "code", EVALUATES)) as host:
        assert host.each([write(9)], check=number) == [9.0]
        with pytest.raises(DiskFullError):
            host.each(["1", write(2 << 20)], check=number)


@pytest.mark.integration
def test_a_hang_is_stopped_with_the_line_also_if_it_holds_the_lock(tmp_path, monkeypatch):
    skip_time_when_plugins_hang(monkeypatch, tmp_path)
    items = [f"{REPORT_HANG} and time.sleep(999)", "2", f"{REPORT_HANG} and ctypes.PyDLL(None).sleep(999)"]
    with Host(plugin(tmp_path / "code", EVALUATES, timeout=300)) as host:
        found = host.each(items, check=number)
    assert details(found) == ["mine.py:4: no answer within 300 s", 2.0, "mine.py:4: no answer within 300 s"]


@pytest.mark.integration
def test_what_always_hangs_or_hangs_while_loading_ends_the_run(tmp_path, monkeypatch):
    skip_time_when_plugins_hang(monkeypatch, tmp_path)
    with pytest.raises(PluginError, match=r"mine\.py:2: cannot load .* no answer"):
        Host(plugin(tmp_path / "code", f"import os, time\n{REPORT_HANG} and time.sleep(999)", timeout=0.5))
    with Host(plugin(tmp_path, EVALUATES, timeout=0.5)) as host, pytest.raises(PluginError, match="timeout"):
        host.each(["time.sleep(999)"] * 9, check=number)


@pytest.mark.integration
def test_arrays_and_tensors_are_values(tmp_path):
    text = "import numpy as np, torch\ndef f(items): return eval(items[0])"
    good = [
        "np.ones(2)",
        "np.ones((2, 1))",
        "torch.ones(2, requires_grad=True).bfloat16()",
        "[*torch.ones(2)]",
    ]
    with Host(plugin(tmp_path, text)) as host:
        for code in good:
            assert host.each([code] * 2, check=number) == [1.0, 1.0]
        with pytest.raises(PluginError, match=r"of shape \(\), not a list"):
            host.each(["torch.tensor(1.)"] * 2, check=number)


def test_a_squeezed_batch_of_one_has_its_value(tmp_path):
    text = "def f(items):\n    return items if len(items) > 1 else items[0]"
    with Host(plugin(tmp_path, text)) as host:
        assert host.each([3], check=number) == [3.0]


def test_an_edit_during_a_run_is_not_loaded_after_a_crash(tmp_path):
    text = "import os\ndef f(items):\n    return [x or os._exit(1) for x in items]"
    with Host(archive_plugins(str(tmp_path / "home"), plugin(tmp_path, text))) as host:
        (tmp_path / "mine.py").write_text("def f(items):\n    return [9 for x in items]")
        assert details(host.each([0, 1], check=number)) == [
            "mine.py:3: crashed its process (exit status 1)",
            1,
        ]


def test_the_wrong_number_of_values_is_the_fault_of_an_input_or_of_the_plugin(tmp_path):
    text = "def f(items):\n    return [max(items)] if 9 in items else [x for x in items if x]"
    with Host(plugin(tmp_path, text)) as host:
        assert details(host.each([1, 0], check=number)) == [1.0, "mine.py:1: returned 0 values for 1 inputs"]
        with pytest.raises(PluginError, match=r"mine\.py:1: returned 1 values for 2 inputs"):
            host.each([1, 9], check=number)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("\nimport not_installed", r"mine\.py:2: cannot load mine\.py:f: ModuleNotFoundError"),
        ("\n\ndef f(:", r"mine\.py:3: .*SyntaxError"),
        ("def ff(items): ...", r"mine\.py: .*has no 'f' \(did you mean 'ff'\?\)"),
        ("\ndef f(items, scale=1): ...", r"mine\.py:2: .*unexpected keyword argument 'k'"),
        (
            "class f:\n    def __init__(self, k):\n        raise OSError('no weights')",
            r"mine\.py:3: .*no weights",
        ),
    ],
)
def test_what_cannot_be_loaded_names_the_line(tmp_path, text, message):
    with pytest.raises(PluginError, match=message):
        Host(plugin(tmp_path, text, options={"k": 1}))


def test_a_class_is_not_built_to_see_that_it_imports(tmp_path):
    text = "class f:\n    def __init__(self, k): raise OSError"
    Host(plugin(tmp_path, text, options={"k": 1}), only_imports=True).close()
    with pytest.raises(PluginError, match=r"mine\.py:1: .*unexpected keyword argument 'j'"):
        Host(plugin(tmp_path, text, options={"j": 1}), only_imports=True)


def test_two_files_of_one_name_with_their_helpers_options_and_devices(tmp_path):
    text = "import helper\nclass f:\n    def __init__(self, k, device): self.v = (helper.N, k, device)\n"
    text += "    def __call__(self): return self.v"
    found = []
    for n, name in enumerate("ab"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "helper.py").write_text(f"N = {n}")
        found.append(Host(plugin(tmp_path / name, text, options={"k": name}, gpus=n)))
    assert ["".join(host.stream(check=str)) for host in found] == ["0acpu", "1bcuda"]


@pytest.mark.integration
@pytest.mark.parametrize("way", ["fork", "spawn"])
def test_it_can_pass_its_own_functions_to_a_process_pool(tmp_path, way):
    text = "import multiprocessing as mp, os\ndef twice(x): return 2 * x\ndef f(items):\n"
    text += f"    with mp.get_context({way!r}).Pool(1) as pool: found = pool.map(twice, items)\n"
    with Host(plugin(tmp_path, text + "    return found if all(found) else os._exit(1)")) as host:
        assert host.each([1, 2], check=number) == [2, 4]
        assert host.each([0], check=number)[0].detail.startswith("mine.py:5: crashed")


def test_random_numbers_depend_on_the_inputs_alone(tmp_path):
    with Host(
        plugin(tmp_path, "import random\ndef f(items): return [random.random() for _ in items]")
    ) as host:
        first, other, again = (host.each([n], check=number) for n in (1, 2, 1))
    assert first == again != other


def test_a_machine_without_the_files_runs_their_copy(tmp_path):
    folder = tmp_path / "code"
    folder.mkdir()
    (folder / "helper.py").write_text(
        "from pathlib import Path\nN = (Path(__file__).parent / 'n.txt').read_text()"
    )
    (folder / "n.txt").write_text("7")
    here = plugin(folder, "from helper import N\ndef f(items):\n    return [int(N) / x for x in items]")
    sent = Plugin.model_validate_json(archive_plugins(str(tmp_path / "home"), here).model_dump_json())
    shutil.rmtree(folder)
    with Host(sent) as host:
        found = host.each([1, 0], check=number)
    assert found[0] == 7
    assert found[1].where == f"{folder}/mine.py:3"
    with pytest.raises(UserError, match="is missing"):
        Host(here)


@pytest.mark.integration
def test_its_processes_end_when_the_worker_is_killed(tmp_path):
    text = f"import ctypes, os\ndef f():\n    open({str(tmp_path / 'pid')!r}, 'w').write(str(os.getpid()))\n"
    one = plugin(tmp_path, text + "    ctypes.PyDLL(None).sleep(999)")
    code = "from nextscale.infra.plugins.host import *; "
    code += "list(Host(Plugin.model_validate_json(sys.argv[1])).stream(check=str))"
    file = tmp_path / "pid"
    with child_process([sys.executable, "-c", code, one.model_dump_json()]) as worker:
        pid = wait_until(lambda: file.exists() and file.read_text(), "the plug-in to start", process=worker)
        assert is_running(pid)
        worker.kill()
    wait_for_exit([pid], "the plug-in's process")


CROWDED = """\
import os
class OutOfMemoryError(RuntimeError): ...
def f(items):
    if items == ["killed"]:
        open("vmstat", "w").write("oom_kill 1")
        os.kill(os.getpid(), 9)
    if len(items) > 2 or "huge" in items:
        raise OutOfMemoryError("Tried to allocate 2 GiB")
    return [len(items)] * len(items)
"""


def test_memory_that_runs_out_halves_the_lists_and_blames_no_record(tmp_path, monkeypatch):
    monkeypatch.setattr("nextscale.infra.hardware.out_of_memory._VMSTAT", tmp_path / "vmstat")
    with Host(plugin(tmp_path, CROWDED, gpus=0.5)) as host:
        assert host.each(list("abcdefghi"), check=number) == [2] * 8 + [1]
        for record, line in (("huge", 8), ("killed", 3)):
            with pytest.raises(UserError, match=rf"mine\.py:{line}: .* for one record\. Raise its `gpus`"):
                host.each([record], check=number)
        # A kill that the kernel does not count is a crash like any other.
        assert "crashed its process" in host.each(["killed"], check=number)[0].detail


ASYNC = """\
import asyncio
async def f(items):
    await asyncio.sleep(0)
    return [1 / item for item in items]
async def generate(items):
    for item in items:
        await asyncio.sleep(0)
        yield item
class Client:
    def __init__(self):
        self.lock = asyncio.Lock()
    async def one(self, item):
        async with self.lock:
            await asyncio.sleep(0)
            return item
    async def __call__(self, items):
        return await asyncio.gather(*map(self.one, items))
"""


def test_an_async_function_is_awaited_and_its_error_names_the_line(tmp_path):
    with Host(plugin(tmp_path, ASYNC)) as host:
        found = details(host.each([2, 0, 4], check=number))
    assert found == [0.5, "mine.py:4: ZeroDivisionError: division by zero", 0.25]


def test_an_async_generator_is_read_like_an_ordinary_one(tmp_path):
    with Host(plugin(tmp_path, ASYNC, "generate")) as host:
        assert host.each([1, 2], check=number) == [1, 2]
        found = details(host.stream_each([1, None, 3], check=number))
    assert found == [1, "mine.py:8: yielded None, not a number", 3]


def test_the_lock_of_an_async_class_works_in_every_call(tmp_path):
    with Host(plugin(tmp_path, ASYNC, "Client")) as host:
        # A stream has no retries of single inputs, which would hide a second event loop.
        assert [list(host.stream([1, 2], check=number)) for _ in range(2)] == [[1, 2]] * 2
