"""A server reuses the memory of large buffers."""

import platform
import subprocess
import sys

import pytest
from tests.processes import clean_env

from woodpecker.base.host.allocator import (
    M_ARENA_MAX,
    M_MMAP_THRESHOLD,
    M_TRIM_THRESHOLD,
    malloc_options,
)

PROGRAM = """
import os
from woodpecker.base.host.allocator import keep_freed_memory
from woodpecker.base.host.machine import page_faults_of

keep_freed_memory(8 << 30, {})
for _ in range(3):
    before = page_faults_of(os.getpid())
    buffers = [bytearray(4 << 20) for _ in range(10)]
    del buffers
    print(page_faults_of(os.getpid()) - before)
"""


@pytest.mark.integration
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the options are those of glibc")
def test_only_the_first_large_buffers_take_page_faults():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], env=clean_env(), timeout=60)
    first, _, last = map(int, output.split())
    assert last < first / 10


def test_a_small_machine_keeps_no_freed_memory_and_the_options_of_the_user_are_left_alone():
    assert malloc_options(4 << 30, {})[M_TRIM_THRESHOLD] == 128 << 20
    assert malloc_options(512 << 20, {})[M_MMAP_THRESHOLD] == 512 << 10
    assert malloc_options(1 << 30, {}) == {M_ARENA_MAX: 1}
    assert not malloc_options(4 << 30, {"MALLOC_ARENA_MAX": "4"})
    assert not malloc_options(4 << 30, {"GLIBC_TUNABLES": "glibc.malloc.trim_threshold=0"})
