SUFFIX = "!"


def shout(text, times=1):
    return text.upper() + SUFFIX * times
