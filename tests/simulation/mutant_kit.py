"""Searches for a seed that fails with a planted bug and passes without it."""

import functools
from collections.abc import Iterable
from unittest.mock import patch

from tests.kit.accounts import run as accounts
from tests.kit.kafka_sim import plan as kafka_plan
from tests.kit.queue_sim import plan as queue_plan
from tests.kit.sim import campaign, plan
from tests.kit.sim.mutants import all_mutants
from tests.kit.sim.result import Result
from tests.kit.sim.world import World
from tests.kit.stream_sim import plan as stream_plan

# What must come together for these is too rare. Each has the name of a mutant that a model finds.
BY_MODEL_ONLY = {
    "mark_answers_by_itself": "a mark alone proves NotWritten",
    "owned_by_epoch_alone": "the epoch alone makes the owner",
    "forgotten_blocks_count": "what a lost disk had acknowledged counts",
}
# No search is made for these, and they count as missed.
OUT_OF_REACH = {
    **dict.fromkeys(BY_MODEL_ONLY, "only a model finds it"),
    "stream_refuses_at_once": "no simulated client writes to a replaced leader's unknown channels",
    "stream_judges_the_transaction_first": "the client asks for the outcome of a refused commit",
    "stream_evicts_what_only_it_has": "a batch enters the buffer only when readers can see it",
}

# The mutants that each theme was made for. This only saves time, because its seeds are tried first.
THEMES = {
    "gaps": "ack_out_of_order end_behind_a_gap tail_behind_a_gap resolve_judges_an_open_segment",
    "cursors": "trim_without_intention trim_passes_cursors",
    "sweeps": "sweep_deletes_what_is_not_named",
    "unclear": "unreadable_means_fenced lost_answer_means_refused own_put_taken_for_a_rivals "
    "repeat_written_again",
    "straight": "lone_append_beside_others",
    "overtaken": "unknown_called_not_written exists_means_stored",
    "sleepers": "forgets_dropped_segments",
    "forgetful": "empty_disk_votes",
    "flipped": "cut_journal_votes",
    "set_back": "old_disk_votes",
    "beaten": "fenced_node_takes_blocks fenced_node_answers_queued_blocks end_by_a_minority "
    "end_is_the_least closed_before_it_is_safe block_accepted_with_a_gap reader_past_the_lac",
    "deposed": "stream_owners_prove_nothing stream_opens_without_a_claim "
    "stream_terms_start_at_the_clock stream_timers_are_not_armed_again",
    "resets": "stream_kafka_repeats_are_new stream_repeats_are_new stream_client_forgets_the_index stream_attaches_one_below "
    "stream_index_leads_beyond "
    "stream_acks_when_sequenced stream_signals_what_is_in_flight stream_suppresses_by_own_seq "
    "stream_reads_from_the_position stream_done_is_what_was_handed_out",
    "checkpoints": "stream_checkpoints_run_ahead stream_checkpoints_without_sessions "
    "stream_trims_to_the_newer_checkpoint stream_subscriptions_hold_nothing "
    "stream_ephemerals_overtake",
    "abandoned": "kafka_takes_abandoned_requests kafka_archive_passes_open_transactions",
    "tombstones": "kafka_tombstones_go_at_once kafka_compaction_keeps_the_oldest",
    "joins": "kafka_join_renews_checksums kafka_join_copies_unchecked kafka_join_is_not_read_back "
    "kafka_join_has_a_wrong_index kafka_purge_takes_one_more",
    "ailing": "kafka_blames_everybody kafka_forgets_a_relapse kafka_gives_logs_to_the_sick",
    "heirs": "kafka_parent_deletes_shared_objects kafka_parent_trims_for_itself_alone",
    "deletions": "stream_writes_into_what_is_deleted stream_rights_are_for_ever "
    "stream_rights_are_not_asked_for",
    "impatient": "stream_client_takes_cut_for_unwritten",
    "broadcasts": "stream_broadcasts_are_not_resumed stream_broadcasts_repeats "
    "stream_broadcast_floor_is_too_high stream_barriers_overtake",
}
# Likewise, the fields of a plan without which a mutant has no effect.
NEEDS = {
    "control_blocks_dropped": ("producers",),
    "nodes_confirm_one_copy": ("impatient_nodes",),
    "nodes_never_close": ("impatient_nodes",),
    "register_not_folded": ("producers",),
    "stream_child_has_no_subscriptions": ("splits",),
    "stream_subscriptions_hold_nothing": ("retention_age_s",),
}
DRAWS = {
    "any": plan.draw,
    plan.STREAM: stream_plan.draw,
    plan.KAFKA: kafka_plan.draw,
    plan.QUEUE: queue_plan.draw,
    plan.ACCOUNTS: accounts.draw,
}


def kind_of(name: str) -> str:
    """Returns the kind of simulation in which ``make sim`` would meet a mutant."""
    kind = all_mutants()[name].kind
    return "any" if kind in plan.KINDS else kind


def likeliest_first(name: str, seeds: Iterable[int]) -> list[int]:
    kind = all_mutants()[name].kind
    theme = next((theme for theme, names in THEMES.items() if name in names.split()), None)

    def rank(seed: int) -> tuple[bool, ...]:
        drawn = DRAWS[kind_of(name)](seed)
        is_equipped = all(getattr(drawn, field) for field in NEEDS.get(name, ()))
        is_of_kind = getattr(drawn, "kind", kind) == kind
        return not is_of_kind, not is_equipped, theme is not None and drawn.theme != theme

    return sorted(seeds, key=rank)


def run_until_violation(seed: int, kind: str, name: str) -> Result:
    """A service with a bug may run for a long time after the first violation."""
    fail = World.fail

    def fail_and_stop(world: World, rule: str, text: str) -> None:
        fail(world, rule, text)
        world.loop.stop()

    with patch.object(World, "fail", fail_and_stop):
        return campaign.run_some([seed], kind, name)[0]


@functools.cache
def without_mutant(seed: int, kind: str) -> Result:
    return campaign.run_some([seed], kind, "")[0]


def find_mutant(name: str, seeds: Iterable[int]) -> Result | None:
    """Returns the first of the runs that fails because of the mutant, or None."""
    kind = kind_of(name)
    for seed in seeds:
        result = run_until_violation(seed, kind, name)
        if not result.is_good:
            plain = without_mutant(seed, kind)
            assert plain.is_good, campaign.told(plain, kind)
            return result
    return None
