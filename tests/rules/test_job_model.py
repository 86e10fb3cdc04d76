"""The model test of jobs knows every option, and every field of a job."""

from openmessaging.jobs import Attempt, Job
from openmessaging.tasks.options import Options
from tests.tasks.model import model
from tests.tasks.model.draws import NOT_DRAWN, VALUES, Draws
from tests.tasks.model.views import expected_view


def test_every_option_is_drawn_or_excluded_with_a_reason() -> None:
    step = "Give the option values in tests/tasks/model/draws.py, and teach model.py what it does"
    assert sorted([*VALUES, *NOT_DRAWN]) == sorted(Options.__struct_fields__), step
    assert all(NOT_DRAWN.values())


def test_the_draws_use_every_value() -> None:
    drawn = []
    for seed in range(10):
        draws = Draws(seed)
        drawn += [option for _ in range(20) for job in draws.workflow().jobs() for option in job.options.items()]

    assert not [(name, value) for name, values in VALUES.items() for value in values if (name, value) not in drawn]


def test_every_field_of_a_job_is_compared() -> None:
    view = expected_view(model.Job("job", history=[model.Run(1, 0)]), "")

    assert tuple(view) == Job.__struct_fields__, "Say in tests/tasks/model/views.py what the field should be"
    assert tuple(view["attempts"][0]) == Attempt.__struct_fields__
