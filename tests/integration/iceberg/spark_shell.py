"""Runs the Python that a test sends, like the shell ``pyspark``. See ``spark.py`` for the other end.

Each line of the input is a block of code, as a JSON string. Each line of the output is a JSON object
with the ``value`` of the block's last expression, or with an ``error``.
"""

import ast
import json
import os
import sys
import traceback


def evaluate(source, names):
    block = ast.parse(source)
    last = block.body.pop().value if isinstance(block.body[-1], ast.Expr) else None
    exec(compile(block, "<block>", "exec"), names)
    return eval(compile(ast.Expression(last), "<block>", "eval"), names) if last else None


def main():
    # What the blocks and the JVM print goes to stderr, so that it does not mix with the replies.
    replies = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)
    names = {}
    for line in sys.stdin:
        try:
            reply = {"value": evaluate(json.loads(line), names)}
        except Exception:  # noqa: BLE001  the test decides what it means
            reply = {"error": traceback.format_exc()}
        replies.write(json.dumps(reply, default=str) + "\n")


if __name__ == "__main__":
    main()
