# This folder has no __init__.py, so it is a namespace package.
def clean(text):
    return text.strip()


def squeeze(text):
    return " ".join(text.split())
