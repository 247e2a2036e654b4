"""Which channels a periodic job visits."""

import pickle

from woodpecker.streaming.core.agenda import Agenda, Changes


def test_each_follower_visits_a_changed_channel_once():
    changes = Changes()
    first, second = changes.follow([3, 1]), changes.follow([])
    changes.note(2, 3)
    assert (list(first.due()), list(first.due())) == ([1, 2, 3], [])
    changes.leave(second)
    changes.note(4)
    assert (list(first.due()), list(second.due())) == ([4], [2, 3])


def test_a_pass_that_fails_leaves_its_rest_to_the_next():
    agenda = Agenda([1, 2, 3])
    visits = agenda.due()
    assert (next(visits), next(visits)) == (1, 2)
    assert list(agenda.due()) == [2, 3]


def test_a_channel_that_changes_during_its_visit_is_visited_again():
    agenda = Agenda([1])
    for vcid in agenda.due():
        agenda.add(vcid)
    assert list(agenda.due()) == [1]


def test_a_visit_replaces_the_time_of_the_next():
    agenda = Agenda()
    agenda.add_at(1, 10)
    agenda.add_at(2, 10)
    agenda.add(2)
    assert list(agenda.due(9)) == [2]
    agenda.add_at(2, 20)
    assert [list(agenda.due(tick)) for tick in (10, 19, 20, 30)] == [[1], [], [2], []]


def test_nothing_stays_of_channels_that_are_deleted_before_their_time():
    agenda = Agenda()
    for vcid in range(1_000):
        agenda.add_at(vcid, 10**9)
    agenda.add(*range(1_000))
    assert len(list(agenda.due(0))) == 1_000
    assert pickle.dumps(agenda) == pickle.dumps(Agenda())
