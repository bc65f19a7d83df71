"""Makes a thumbnail of each JPEG in a folder: python thumbnails.py FOLDER."""

import sys
from pathlib import Path

from PIL import Image

from durable_queue import run, task

SIZE = (128, 128)


@task(cache=True)
def thumbnail(photo: Path, target: Path) -> Path:
    with Image.open(photo) as image:
        image.thumbnail(SIZE)
        image.save(target)
    return target


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    out = folder / "small"
    out.mkdir(exist_ok=True)
    calls = [thumbnail.bind(photo, out / photo.name) for photo in sorted(folder.glob("*.jpg"))]
    print(*run(calls, "album.db", max_concurrent_tasks=4), sep="\n")
