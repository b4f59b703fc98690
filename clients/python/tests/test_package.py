"""The installed package and its manual."""

import re
import subprocess
import sys
from importlib import resources
from pathlib import Path

import pytest

README = Path(__file__).parents[1] / "README.md"
EXAMPLES = re.findall(r"```python\n([^`]*)```\n\n```text\n([^`]*)```", README.read_text())


def run(code):
    return subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60)


@pytest.mark.parametrize("number", range(8))
def test_the_readme_examples_print_what_they_show(cluster, number):
    code, output = EXAMPLES[number]
    code, count = re.subn(r'"127\.0\.0\.1:7400[^"]*"', repr(",".join(cluster.addresses)), code)
    assert count == 1
    assert run(code) == output


def test_the_package_ships_its_types():
    files = {file.name for file in resources.files("coterie_client").iterdir()}
    assert {"py.typed", "_proto.pyi"} <= files


def test_an_application_can_generate_its_own_stubs(tmp_path, monkeypatch):
    protoc = pytest.importorskip("grpc_tools.protoc")
    # A different version of the file, which a shared descriptor pool would reject.
    source = (README.parents[2] / "proto/coterie/v1/kv.proto").read_text() + "message Newer {}"
    (tmp_path / "coterie/v1").mkdir(parents=True)
    (tmp_path / "coterie/v1/kv.proto").write_text(source)
    monkeypatch.chdir(tmp_path)
    assert protoc.main(["protoc", "-I.", "--python_out=.", "coterie/v1/kv.proto"]) == 0
    code = "import coterie_client; from coterie.v1 import kv_pb2; print(kv_pb2.Newer.__name__)"
    assert run(code) == "Newer\n"
