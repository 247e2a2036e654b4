"""Judges the jobs of one queue at the end. The rules are stated without any of the product's code."""

from collections.abc import Iterator
from itertools import combinations

from tests.kit.kafka_sim.ledger import Partition, Write
from tests.kit.queue_sim.jobs import Job, Jobs
from tests.kit.queue_sim.plan import QueuePlan


def faults_of(jobs: Jobs, partition: Partition) -> Iterator[str]:
    """Yield everything that is wrong with a partition of a queue that has finished all it had."""
    topic, where = partition.topic, f"{jobs.plan.name} on {partition}"
    # A queue holds back retention by age, but a message may be compacted or deleted under it.
    is_lossy = topic.is_compacted or topic.retention_bytes is not None
    kept, generation = partition.scans[-1].seen, jobs.generations[partition]
    visible = [one for one in partition.writes.values() if one.is_visible]
    placed: list[tuple[Write, Job]] = []
    for write in visible:
        is_cut = partition.cut_below > (write.offset or 0)
        may_be_gone = is_cut or (is_lossy and write.number not in kept)
        job = Job() if write.offset is None else jobs.at(partition, write.offset)
        if fault := _wrong_end(jobs.plan, job, may_be_gone=may_be_gone):
            yield f"{where}: {write} {fault}: {job}"
        elif not may_be_gone and generation not in job.handouts:
            yield f"{where}: {write} was not delivered after the last reset: {job}"
        elif not may_be_gone:
            placed.append((write, job))
    if jobs.plan.is_ordered:
        placed.sort(key=lambda one: one[0].offset or 0)
        for (write, job), (later, later_job) in combinations(placed, 2):
            if write.key == later.key and _overtakes(jobs.plan, generation, later_job, job):
                yield f"{where}: offset {later.offset} overtakes {write.offset}: {later_job}, {job}"


def _wrong_end(queue: QueuePlan, job: Job, *, may_be_gone: bool) -> str:
    has_failed = job.is_rejected or (job.is_exhausted(queue) and job.may_have_failed)
    if job.is_dead_letter and not has_failed:
        return "is a dead letter, although it was not rejected and did not fail its last delivery"
    is_dropped = has_failed and not queue.has_dead_letters
    if not (job.is_acked or job.is_dead_letter or is_dropped or may_be_gone):
        return "was neither acknowledged nor dead-lettered"
    return ""


def _overtakes(queue: QueuePlan, generation: int, later: Job, earlier: Job) -> bool:
    first = min(later.handouts[generation])
    if max(earlier.handouts[generation]) >= first:
        return True
    is_answered = earlier.answered_s is not None and earlier.answered_s <= first[1]
    return not is_answered and not earlier.is_exhausted(queue)
