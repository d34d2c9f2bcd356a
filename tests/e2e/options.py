"""The command-line options. They are not in conftest.py, which pytest misses if an option's value is a path."""

import pytest

pytest.register_assert_rewrite("harness")


def pytest_addoption(parser: pytest.Parser) -> None:
    from harness.tools import ROOT

    add, path = parser.getgroup("procession").addoption, ROOT.joinpath
    add("--built", type=path, help="a folder with procession and examples/ (default: build them)")
    add("--cli", type=path, help="another CLI, such as an installed one")
    add("--seed", type=int, help="repeats the random choices of a test that printed this seed")
    add("--kills", type=int, help="the kills in each test (default: the number that the soak uses)")
    protocols = ["cooperative", "eager", "consumer"]
    add("--protocol", choices=protocols, default=protocols[0], help="the group protocol in test_kill_wrap_topic.py")
    add("--old", type=path, help="a folder with the previous release, for test_released.py (default: build it)")
    add("--screenshot", type=path, help="the PNG file in which a test of test_page.py saves the page")
