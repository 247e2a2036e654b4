"""Picks few cases from a table of choices, so that every possible pair of values occurs in one."""

import itertools
import random

# Greedy choices depend on their order, so several fixed orders are tried.
ORDERS = 100


def pairs_of(case):
    """The pairs of a case, which maps each choice to the name of its value."""
    return {frozenset(pair) for pair in itertools.combinations(case.items(), 2)}


def covering_set(choices, impossible, first=()):
    """The cases, the same ones in every run. ``impossible`` has pairs, each given as a case.

    They begin with the cases in ``first``.
    """
    forbidden = set().union(*map(pairs_of, impossible))
    attempts = (_attempt(choices, forbidden, first, random.Random(seed)) for seed in range(ORDERS))
    return min(attempts, key=len)


def _attempt(choices, forbidden, first, chance):
    values = [(choice, name) for choice, names in choices.items() for name in names]
    values.sort(key=lambda _: chance.random())
    wanted = [(a, b) for a, b in itertools.combinations(values, 2) if a[0] != b[0]]
    missing = set(map(frozenset, wanted)) - forbidden.union(*map(pairs_of, first))
    cases = list(first)
    for pair in wanted:
        if frozenset(pair) not in missing:
            continue
        # There may be no case for a pair, if its values together exclude all of a third choice.
        if case := _completed(dict(pair), values, forbidden, missing):
            cases.append({choice: case[choice] for choice in choices})
            missing -= pairs_of(case)
    return cases


def _completed(case, values, forbidden, missing):
    """The case with a value for each choice, preferring those that add missing pairs, or None."""
    added = {
        value: {frozenset((value, other)) for other in case.items()}
        for value in values
        if value[0] not in case
    }
    if not added:
        return case
    ranked = sorted(added, key=lambda value: -len(added[value] & missing))
    for choice, name in ranked:
        is_allowed = choice == ranked[0][0] and not added[choice, name] & forbidden
        if is_allowed and (found := _completed(case | {choice: name}, values, forbidden, missing)):
            return found
    return None
