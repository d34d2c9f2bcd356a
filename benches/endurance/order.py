"""Checks order and loss."""

from dataclasses import dataclass

# A parked record waits up to two minutes for its redrive.
WAIT_MAX_S = 300


class Violation(Exception):
    pass


@dataclass
class Unfinished:
    since_s: float
    steps: int
    next_step: int = 0


class OrderCheck:
    def __init__(self) -> None:
        # Oldest first.
        self.unfinished: dict[str, Unfinished] = {}
        self.finished: set[str] = set()
        self.repeats = 0

    def expect(self, name: str, steps: int, now_s: float) -> None:
        self.unfinished[name] = Unfinished(now_s, steps)

    def done(self, name: str, step: int) -> None:
        key = self.unfinished.get(name)
        if key is None and name not in self.finished:
            raise Violation(f"{name} ran, but was never sent")
        if key is None or step < key.next_step:
            self.repeats += 1
            return
        if step > key.next_step:
            raise Violation(f"record {step} of {name} ran before record {key.next_step}")
        key.next_step += 1
        if key.next_step == key.steps:
            del self.unfinished[name]
            self.finished.add(name)

    def check_loss(self, now_s: float) -> None:
        name = next(iter(self.unfinished), None)
        if name is not None and now_s - self.unfinished[name].since_s > WAIT_MAX_S:
            raise Violation(f"record {self.unfinished[name].next_step} of {name} has not run after {WAIT_MAX_S} s")
