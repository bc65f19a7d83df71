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


@task
def album(folder: Path, out: Path) -> list[Path]:
    out.mkdir(exist_ok=True)
    return [thumbnail.bind(photo, out / photo.name).output for photo in sorted(folder.glob("*.jpg"))]


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    print(*run(album.bind(folder, folder / "small"), "album.db", max_concurrent_tasks=4), sep="\n")
