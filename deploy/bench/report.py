"""Runs the rounds of a benchmark, and turns their figures into a table and a chart."""

import math
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from html import escape
from statistics import median

from .host import ROUND_TIMEOUT_SECONDS, Figures, isolated


@dataclass
class Result:
    label: str
    samples: dict[str, list[float]] = field(default_factory=dict)

    def medians(self) -> list[float]:
        return [median(values) for values in self.samples.values()]

    def ratio(self) -> float | None:
        """How many times better the first of two sides is. More is better only for a rate."""
        if len(self.samples) != 2 or min(self.medians()) <= 0:
            return None
        first, second = self.medians()
        return first / second if self.label.endswith("/s") else second / first


@dataclass
class Target:
    """Limits for the ratio, or for the median if there is one side."""
    at_least: float = -math.inf
    at_most: float = math.inf

    def judge(self, result: Result) -> str:
        value = result.ratio() if len(result.samples) == 2 else result.medians()[0]
        limit = f"at least {self.at_least:g}" if self.at_most == math.inf else f"at most {self.at_most:g}"
        return f"target {limit}: {'met' if value is not None and self.at_least <= value <= self.at_most else 'MISSED'}"


def measure(name: str, sides: dict[str, Callable[[], Figures]], rounds: int, timeout: float = ROUND_TIMEOUT_SECONDS) -> list[Result] | None:
    """Alternates which side goes first. If any round fails, there are no figures at all."""
    results: dict[str, Result] = {}
    for number in range(1, rounds + 1):
        for side in sides if number % 2 else reversed(sides):
            begin, title = time.monotonic(), f"{name} {side}".strip() + f", round {number} of {rounds}"
            print(title, file=sys.stderr)
            figures = isolated(sides[side], timeout=timeout)
            if figures is None:
                print(f"bench: {title} failed", file=sys.stderr)
                return None
            print(f"    took {time.monotonic() - begin:.0f} s", file=sys.stderr)
            for label, value in figures:
                results.setdefault(label, Result(label)).samples.setdefault(side, []).append(value)
    return list(results.values())


def number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 or value == int(value) else f"{value:.3g}"


def line(result: Result, target: Target | None = None) -> str:
    cells = [f"{side} {number(median(values))}".strip() + (f" ({number(min(values))} to {number(max(values))})" * (len(values) > 1))
             for side, values in result.samples.items()]
    if ratio := result.ratio():
        cells.append(f"{number(ratio)}×")
    return f"{result.label:66} " + "   ".join([*cells, target.judge(result) if target else ""]).rstrip()


def show(name: str, sides: dict[str, Callable[[], Figures]], rounds: int) -> None:
    print(*map(line, measure(name, sides, rounds) or sys.exit(1)), sep="\n", flush=True)


def chart(title: str, results: list[Result]) -> str:
    """A pair of bars for each result, scaled to the longer one."""
    height = 50 + 72 * len(results)
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 {height}" font-family="sans-serif" font-size="13">',
             f'<rect width="760" height="{height}" rx="6" fill="#fff"/><text x="16" y="26" font-size="15">{escape(title)}</text>']
    for index, result in enumerate(results):
        top, better = 58 + 72 * index, "more" if result.label.endswith("/s") else "less"
        parts.append(f'<text x="16" y="{top}"><tspan font-weight="bold">{escape(result.label)}</tspan> ({better} is better)</text>')
        for y, color, side, value in zip((top + 8, top + 28), ("#0969da", "#8c959f"), result.samples, result.medians(), strict=True):
            width = max(1, round(470 * value / max(result.medians())))
            parts.append(f'<text x="16" y="{y + 13}">{escape(side)}</text><text x="{106 + width}" y="{y + 13}">{number(value)}</text>'
                         f'<rect x="100" y="{y}" width="{width}" height="16" fill="{color}"/>')
        parts.append(f'<text x="744" y="{top + 34}" text-anchor="end" font-size="22" fill="#0969da">{result.ratio():.1f}×</text>')
    return "\n".join([*parts, "</svg>\n"])
