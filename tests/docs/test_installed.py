"""pip replaces a release with this commit, which then runs the README's examples outside the checkout."""

import os
import shutil
import subprocess
import sys

import pytest
from tests.docs import test_readme as readme
from tests.docs import test_vector_store as database
from tests.docs.pages import ROOT

from woodpecker import __version__

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
PACKAGE = "woodpecker-wal[grpc,kafka]"
NEWEST_PYTHON = "python3.15"
VERSIONS = {
    "e1653240": "0.2.0",
    "e1953cc0": "0.2.0",
    "06ecce13": "0.3.0",
    "c91a35ef": "0.4.0",
    "b1a14c03": "0.5.0",
    "a67b9443": "0.6.0",
    "5465d469": "0.7.0",
}


def git_url(revision):
    commit = subprocess.check_output(["git", "rev-parse", revision], cwd=ROOT, text=True).strip()
    # Older versions of pip refuse a URL without a host.
    return f"git+file://localhost{ROOT}@{commit}"


@pytest.mark.parametrize(
    ("form", "release"),
    [
        ("wheel", "e1653240"),
        ("git", "e1953cc0"),
        ("git", "06ecce13"),
        ("wheel", "06ecce13"),
        ("git", "c91a35ef"),
        ("wheel", "c91a35ef"),
        ("git", "b1a14c03"),
        ("wheel", "b1a14c03"),
        ("git", "a67b9443"),
        ("wheel", "a67b9443"),
        ("git", "5465d469"),
        ("wheel", "5465d469"),
    ],
)
def test_the_installed_package(form, release, seaweed, shell):
    pip = new_environment(shell, sys.executable)
    pip("install", "--no-compile", f"{PACKAGE} @ {git_url(release)}")
    assert shell.run("woodpecker --version") == f"woodpecker {VERSIONS[release]}\n"
    assert shell.run(readme.PROGRAM, ("python",)).startswith("0 b'paid'\n")

    source = git_url("HEAD")
    if form == "wheel":
        pip("wheel", "--no-deps", "--wheel-dir", shell.directory, source)
        (source,) = (wheel.as_uri() for wheel in shell.directory.glob("*.whl"))
    pip("install", "--no-compile", f"{PACKAGE} @ {source}")
    check_the_readme(shell, pip, seaweed, first_seq=3)


def test_the_newest_python_needs_no_compiler(seaweed, shell):
    python = shutil.which(NEWEST_PYTHON) or shutil.which(ROOT / ".cache/newest-python/bin/python")
    if python is None:
        pytest.skip(f"needs {NEWEST_PYTHON}, which `.ci/install` installs")
    pip = new_environment(shell, python, PIP_ONLY_BINARY=":all:")
    pip("install", "--no-compile", f"{PACKAGE} @ {git_url('HEAD')}")
    check_the_readme(shell, pip, seaweed, first_seq=0)


def new_environment(shell, python, **pip_settings):
    """Let the shell use a new virtual environment instead of the checkout, and return its pip."""
    venv = shell.directory / "venv"
    subprocess.run([python, "-m", "venv", venv], check=True)
    shell.env["PATH"] = f"{venv / 'bin'}:{shell.env['PATH']}"
    del shell.env["PYTHONPATH"]

    def pip(*words):
        argv = [venv / "bin/python", "-I", "-m", "pip", "-q", *words]
        subprocess.run(argv, env=os.environ | pip_settings, check=True)

    return pip


def check_the_readme(shell, pip, seaweed, first_seq):
    assert shell.run("woodpecker --version") == f"woodpecker {__version__}\n"
    imported = shell.run("import woodpecker; print(woodpecker.__file__)", ("python",))
    assert imported.startswith(str(shell.directory / "venv"))

    entries = enumerate((b"paid", b"packed", b"shipped"), first_seq)
    printed = shell.run(readme.PROGRAM, ("python",))
    assert printed == "".join(f"{seq} {payload}\n" for seq, payload in entries)
    readme.test_the_commands(shell)

    pip("install", "--no-compile", "pytest", "confluent-kafka")
    (shell.directory / "test_orders.py").write_text(readme.TEST)
    assert "1 passed" in shell.run("pytest test_orders.py")

    # The package does not include the examples, so a user copies this one from a clone.
    shutil.copytree(ROOT / "examples", shell.directory / "examples")
    pip("install", "--no-compile", "numpy")
    pip("install", "--no-compile", "--no-deps", database.DATA)
    database.check_the_output(shell.run(database.EMBEDDED))

    shell.use_bucket(seaweed)
    readme.check_the_service(shell)
