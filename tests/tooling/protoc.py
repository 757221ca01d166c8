"""Checks that the committed protobuf code matches what the pinned generators produce from the .proto files."""

import argparse
import importlib.metadata
import pathlib
import re
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
from collections.abc import Mapping, Sequence
from typing import TypeAlias

ROOT = pathlib.Path(__file__).resolve().parents[2]
PROTO = "proto"
EXAMPLE = "examples/etcd"
"""A project of its own, which keeps its .proto file and the generated code in the package `EXAMPLE_PACKAGE`."""
EXAMPLE_PACKAGE = f"{EXAMPLE}/raft_etcd"
GENERATED = ("*_pb2.py", "*_pb2.pyi")
RUNTIME_IN_CODE = re.compile(r"^# Protobuf Python Version: (\S+)$", re.MULTILINE)

Files: TypeAlias = Mapping[pathlib.PurePosixPath, bytes]


def generate(root: pathlib.Path) -> Files:
    """Compile the .proto files of raftlog and the example, and return the output by path relative to `root`.

    Raises:
        SystemExit: protoc rejects a .proto file; the message contains protoc's output.
    """
    example = compile_folder(root, EXAMPLE_PACKAGE, EXAMPLE)
    return {**compile_folder(root, PROTO, PROTO), **{EXAMPLE / path: text for path, text in example.items()}}


def compile_folder(root: pathlib.Path, source_folder: str, proto_path: str) -> Files:
    """Compile the files under `source_folder`, and return the generated files by path relative to `proto_path`."""
    sources = sorted((root / source_folder).rglob("*.proto"))
    if not sources:
        return {}
    scripts = pathlib.Path(sysconfig.get_path("scripts"))
    with tempfile.TemporaryDirectory(prefix="raftlog-pb-") as folder:
        command = [sys.executable, "-m", "grpc_tools.protoc", f"--proto_path={proto_path}"]
        command += [
            f"--plugin={scripts / 'protoc-gen-mypy'}",
            f"--python_out={folder}",
            f"--mypy_out={folder}",
        ]
        command += [source.relative_to(root).as_posix() for source in sources]
        done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"protoc refuses {source_folder}/:\n{done.stderr.strip()}")
        return read(pathlib.Path(folder))


def read(folder: pathlib.Path) -> Files:
    """Return the contents of the generated files under `folder`, by relative path."""
    found = sorted(path for pattern in GENERATED for path in folder.rglob(pattern))
    return {pathlib.PurePosixPath(path.relative_to(folder).as_posix()): path.read_bytes() for path in found}


def committed(root: pathlib.Path) -> Files:
    """Return the generated files that are in the packages now."""
    packages = ("raftlog/pb", EXAMPLE_PACKAGE)
    return {package / path: text for package in packages for path, text in read(root / package).items()}


def differences(wanted: Files, found: Files) -> list[str]:
    """Return a message for each file that is missing, stale or left over."""
    sentences = [f"{path} is missing" for path in sorted(wanted.keys() - found.keys())]
    sentences += [f"{path} has no .proto file any more" for path in sorted(found.keys() - wanted.keys())]
    both = sorted(wanted.keys() & found.keys())
    return sentences + [f"{path} is stale" for path in both if wanted[path] != found[path]]


def low_bounds(wanted: Files, project: Mapping[str, object]) -> list[str]:
    """Return a message for each runtime library whose lower bound in pyproject.toml does not match the generated
    code.
    """
    bounds = project["dependencies"]
    assert isinstance(bounds, list), f"project.dependencies is a list, not {bounds!r}"
    needs = {"grpcio": importlib.metadata.version("grpcio-tools")}
    for text in wanted.values():
        if match := RUNTIME_IN_CODE.search(text.decode()):
            needs["protobuf"] = match[1]
    asked = [f"{name}>={version}" for name, version in sorted(needs.items())]
    return [f"pyproject.toml must ask for '{bound}'" for bound in asked if bound not in bounds]


def write(root: pathlib.Path, wanted: Files, found: Files) -> None:
    """Make the package contain exactly the `wanted` files, touching only the files that differ."""
    for path in sorted(found.keys() - wanted.keys()):
        (root / path).unlink()
        print(f"removed {path}")
    for path, text in sorted(wanted.items()):
        if found.get(path) != text:
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_bytes(text)
            print(f"wrote {path}")


def main(arguments: Sequence[str]) -> int:
    """Check or rewrite the generated code. Print the problems, and return exit code 1 if there are any."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="renew the files instead of comparing them")
    wanted, found = generate(ROOT), committed(ROOT)
    if parser.parse_args(arguments).write:
        write(ROOT, wanted, found)
        found = committed(ROOT)
    sentences = [f"{line}: run `make fix`" for line in differences(wanted, found)]
    sentences += low_bounds(wanted, tomllib.loads((ROOT / "pyproject.toml").read_text())["project"])
    print("\n".join(sentences), end="\n" if sentences else "")
    return 1 if sentences else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
