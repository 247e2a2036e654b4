"""The worlds and mutants of the part "stream-catalog"."""

from functools import partial

from tests.kit.model import cases
from tests.kit.stream_model.catalog import committing, copying, fencing, intents

from woodpecker.streaming.core.records import Life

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
_INTENTS = {
    "a replaced coordinator may write an intent": intents.Rules(claimed=lambda head, _: head),
    "a successor ignores an intent": intents.Rules(with_intent=lambda stored, _: stored),
    "an intent fills only a missing record": intents.Rules(
        with_intent=lambda stored, intent: stored or intent
    ),
    "an intent replaces any tombstone": intents.Rules(
        with_intent=lambda stored, intent: (
            intent or stored if stored is None or stored.state is Life.DELETED else stored
        )
    ),
    "a late creation replaces any tombstone": intents.Rules(
        may_store=lambda stored, *_: stored is None or stored.state is Life.DELETED
    ),
    "the next head drops an open intent": intents.Rules(carries_intent=False),
    "the record is written beside the log": intents.Rules(before_record=frozenset({"intent"})),
    "a creation answers before its record": intents.Rules(
        before_answer=frozenset({"log", "stamp"})
    ),
    "a creation answers before its stamp": intents.Rules(before_answer=frozenset({"record"})),
    "an inherited intent is not stamped": intents.Rules(stamps_inherited=False),
    "a lost reply of the head counts as a refusal": intents.Rules(doubts_lost_reply=False),
}

CATALOG = cases.Part(
    name="stream-catalog",
    worlds=(
        cases.World(name="three coordinators and one channel", make=fencing.FencingModel),
        cases.World(name="two requests and one copy", make=copying.CopyingModel),
        cases.World(name="commits to a recreated topic", make=committing.CommittingModel),
        cases.World(name="two creations by intents", make=intents.IntentsModel),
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
        *(
            cases.Mutant(name=name, make=partial(intents.IntentsModel, rules))
            for name, rules in _INTENTS.items()
        ),
    ),
)
