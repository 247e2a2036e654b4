"""The worlds and mutants of the part "stream-catalog"."""

from functools import partial

from tests.kit.model import cases
from tests.kit.stream_model.catalog import committing, copying, fencing

_FENCING = {
    "a replaced coordinator may write the head": fencing.Rules(claimed=lambda head, _: head),
    "the head omits a write under way": fencing.Rules(pending=lambda unsaved, _: tuple(unsaved)),
    "the head omits an unsaved change": fencing.Rules(pending=lambda _, writing: tuple(writing)),
    "a successor only reads the named records": fencing.Rules(rewrites=lambda _: False),
    "a missing record gets no placeholder": fencing.Rules(rewrites=lambda one: one is not None),
    "a name in the head allows any write": fencing.Rules(needs_head=lambda one: not one.is_unsaved),
    "a channel is called missing without a proof": fencing.Rules(proves_absence=False),
    "a leader accepts writes by its copy alone": fencing.Rules(leader_asks_fold=False),
}
_COPYING = {
    "a late reply is applied": copying.Rules(can_apply=lambda *_: True),
    "the first reply is taken for all changes": copying.Rules(is_complete=lambda *_: True),
    "a copy outlives its coordinator": copying.Rules(starts_empty=False),
}
_COMMITTING = {
    "a commit takes the answer to an earlier question": committing.Rules(joins_open_question=True),
    "a silent coordinator is replaced by the copy": committing.Rules(reads_store=False),
    "a topic of the same size is taken for the same": committing.Rules(
        has_same_partitions=lambda copied, stored: copied[1] == stored[1]
    ),
}

CATALOG = cases.Part(
    name="stream-catalog",
    worlds=(
        cases.World(name="three coordinators and one channel", make=fencing.FencingModel),
        cases.World(name="two requests and one copy", make=copying.CopyingModel),
        cases.World(name="commits to a recreated topic", make=committing.CommittingModel),
    ),
    mutants=(
        *(
            cases.Mutant(name=name, make=partial(fencing.FencingModel, rules))
            for name, rules in _FENCING.items()
        ),
        *(
            cases.Mutant(name=name, make=partial(copying.CopyingModel, rules))
            for name, rules in _COPYING.items()
        ),
        *(
            cases.Mutant(name=name, make=partial(committing.CommittingModel, rules))
            for name, rules in _COMMITTING.items()
        ),
    ),
)
