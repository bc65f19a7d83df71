"""Sums up the readings of weather stations with pandas: python weather.py FOLDER.

Each CSV file in the folder has the columns time, celsius and rain. Any cell may be empty.
"""

import sys
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import TypedDict, cast

import pandas as pd

from durable_queue import run, task


class Day(TypedDict):
    """A row of a table. A plain dict could not say that `time` is a datetime."""

    time: datetime
    celsius: float
    rain: float


@dataclass
class Summary:
    """What one station has measured. Without a thermometer, its mean is NaN."""

    station: str
    gaps: int
    mean_celsius: float
    wettest_day: datetime | None


@task(cache=True)
def clean(source: Path) -> Path:
    """Keep the readings that have a time."""
    table = pd.read_csv(source, dtype={"celsius": float, "rain": float})
    table["time"] = pd.to_datetime(table["time"])
    target = source.with_suffix(".parquet")
    table.dropna(subset="time").to_parquet(target)
    return target


@task(cache=True)
def by_day(readings: Path) -> list[Day]:
    """Return a row for each day, also for a day without readings."""
    days = pd.read_parquet(readings).resample("D", on="time").agg({"celsius": "mean", "rain": "sum"})
    return cast(list[Day], days.reset_index().to_dict("records"))


@task(cache=True)
def summarize(station: str, days: list[Day]) -> Summary:
    """Sum up one station."""
    table = pd.DataFrame(days, columns=["time", "celsius", "rain"])
    rainy = table[table["rain"] > 0].sort_values("rain")
    wettest = None if rainy.empty else rainy["time"].iloc[-1]
    return Summary(station, table["celsius"].isna().sum(), table["celsius"].mean(), wettest)


@task
def survey(folder: Path) -> list[Summary]:
    """Take each station through the three stages."""
    summaries = []
    for source in sorted(folder.glob("*.csv")):
        readings = clean.bind(source).output
        summaries.append(summarize.bind(source.stem, by_day.bind(readings).output).output)
    return summaries


def main(folder: Path) -> None:
    """Print a line for each station."""
    print(pd.DataFrame(run(survey.bind(folder), "weather.db")).to_string(index=False))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
