"""Creates or updates the checkout's virtual environment. `make venv` runs this script when pyproject.toml has
changed.

With `--runtime`, which `make run` passes, the script installs only raftlog and its dependencies. A later run without
the option adds the development tools to the same environment. A stamp file records each of the two installations.

The script runs under whichever Python the user has, so it must parse on old versions and reach `check_python`.
"""

import argparse
import contextlib
import hashlib
import os
import re
import subprocess
import sys
import time

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(__file__))))
VENV = os.path.join(ROOT, ".venv")
PYTHON = os.path.join(VENV, "bin", "python")
PIP = os.path.join(VENV, "bin", "pip")
RUNTIME_STAMP = os.path.join(VENV, ".stamp-runtime")
FULL_STAMP = os.path.join(VENV, ".stamp")
PYPROJECT = os.path.join(ROOT, "pyproject.toml")
OLDEST = (3, 15)
TERMINAL_SECONDS, LOG_SECONDS = 1, 10


def check_python() -> None:
    """Exit with an explanation on Windows, or if this interpreter is too old or cannot create virtual environments."""
    if sys.platform == "win32":
        sys.exit("raftlog needs Linux or macOS: on Windows, run it in WSL or in a Linux container")
    version = "%d.%d.%d" % sys.version_info[:3]
    if sys.version_info[:2] < OLDEST:
        sys.exit(
            "raftlog needs Python %d.%d or newer, but %s is Python %s; name a newer one, for example: "
            "make venv PYTHON=python3.15" % (OLDEST[0], OLDEST[1], sys.executable, version)
        )
    try:
        import ensurepip  # noqa: F401
        import venv  # noqa: F401
    except ImportError:
        sys.exit(
            "Python %s (%s) cannot make virtual environments because its ensurepip module is missing; on "
            "Debian and Ubuntu install the package python3-venv: apt-get install python3-venv"
            % (version, sys.executable)
        )


def wanted() -> str:
    """Return a digest of the environment's inputs: the interpreter, the checkout's path and the project's metadata."""
    import tomllib

    with open(PYPROJECT, "rb") as file:
        settings = tomllib.load(file)
    with open(os.path.join(ROOT, settings["tool"]["hatch"]["version"]["path"]), encoding="utf-8") as source:
        version = [line for line in source if line.startswith("__version__")]
    installed = [settings["build-system"], settings["project"], settings["tool"]["hatch"], version]
    text = repr((sys.version_info[:3], os.path.realpath(sys.base_prefix), ROOT, installed))
    return hashlib.sha256(text.encode()).hexdigest()


def read_stamp(path: str) -> str:
    """Return the digest that a stamp records, or an empty string if the stamp is missing."""
    with contextlib.suppress(OSError), open(path, "rb") as file:
        return os.fsdecode(file.readline().strip())
    return ""


def works() -> bool:
    """Return whether the environment belongs to this path, has pip, and runs this interpreter's version."""
    probe = "import pip, sys; sys.exit(sys.version_info[:3] != %r)" % (tuple(sys.version_info[:3]),)
    try:
        with open(PIP, "rb") as file:
            # A path that is long or has a space is not in the script's first line.
            if not re.search(b"[!\"' ]" + re.escape(os.fsencode(PYTHON)), file.read()):
                return False  # the checkout was moved; the scripts still name the old place
    except OSError:
        return False
    return subprocess.run([PYTHON, "-c", probe], stderr=subprocess.DEVNULL, check=False).returncode == 0


def install(*, with_tools: bool) -> None:
    """Recreate the environment if it is broken, and install this checkout, optionally with the pinned tools."""
    started = time.monotonic()
    pip = [PYTHON, "-m", "pip", "--disable-pip-version-check", "install", "--quiet"]
    if not works():
        print("Making .venv with Python %d.%d.%d ..." % sys.version_info[:3], flush=True)
        subprocess.run([sys.executable, "-m", "venv", "--clear", VENV], check=True)
    if with_tools:
        print(
            "Installing raftlog and its development tools into .venv; the first time takes a minute or two."
        )
    else:
        print("Installing raftlog and its dependencies into .venv.")
    project = ".[dev]" if with_tools else "."
    if with_tools:
        pip.append("--no-compile")  # most of their modules are never imported
    # The newest releases of some dependencies have no wheel for Intel Macs, and building them needs Rust.
    run_with_clock([*pip, "--prefer-binary", "--editable", project], started)
    print("The environment is ready (%.0f s)." % (time.monotonic() - started))


def run_with_clock(command: list, started: float) -> None:
    """Run a silent command and show the elapsed seconds: in place on a terminal, otherwise as periodic lines."""
    terminal = sys.stdout.isatty()
    sys.stdout.flush()
    with subprocess.Popen(command, cwd=ROOT) as process:
        while process.returncode is None:
            try:
                process.wait(TERMINAL_SECONDS if terminal else LOG_SECONDS)
            except subprocess.TimeoutExpired:
                seconds = time.monotonic() - started
                print("  still installing, %.0f s" % seconds, end="\r" if terminal else "\n", flush=True)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)


def update(*, with_tools: bool) -> None:
    """Install what the environment lacks, and write the stamps. The caller holds the lock."""
    digest = wanted()
    # The full environment includes the runtime, so its stamp satisfies both kinds of request.
    sufficient = [FULL_STAMP] if with_tools else [FULL_STAMP, RUNTIME_STAMP]
    if digest not in map(read_stamp, sufficient) or not works():
        # An installation may replace any package, and may fail halfway: no earlier stamp describes the result.
        for path in (FULL_STAMP, RUNTIME_STAMP):
            with contextlib.suppress(FileNotFoundError):
                os.remove(path)
        install(with_tools=with_tools)
    for path in [FULL_STAMP, RUNTIME_STAMP] if with_tools else [RUNTIME_STAMP]:
        with open(path, "wb") as file:
            file.write(os.fsencode("%s\n%s\n" % (digest, ROOT)))


def main() -> None:
    """Update the environment, under a file lock that serializes concurrent runs."""
    parser = argparse.ArgumentParser(description="Create or update .venv.")
    parser.add_argument("--runtime", action="store_true", help="leave out the development tools")
    options = parser.parse_args()
    check_python()
    import fcntl

    with open(PYPROJECT, "rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            update(with_tools=not options.runtime)
        except subprocess.CalledProcessError as error:
            sys.exit(
                "The environment could not be made: `%s` failed with exit code %d; the lines above say why."
                % (" ".join(error.cmd), error.returncode)
            )


if __name__ == "__main__":
    main()
