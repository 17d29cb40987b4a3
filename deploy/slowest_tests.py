#!/usr/bin/env python3
"""Prints the slowest tests of a JUnit report: slowest_tests.py FILE"""

import sys
from xml.etree import ElementTree

COUNT = 20


def main(report: str) -> None:
    cases = ElementTree.parse(report).iter("testcase")
    times = [(float(case.get("time", "0")), f"{case.get('classname')} {case.get('name')}") for case in cases]
    for seconds, name in sorted(times, reverse=True)[:COUNT]:
        print(f"{seconds:5.0f} s  {name}")


if __name__ == "__main__":
    main(sys.argv[1])
