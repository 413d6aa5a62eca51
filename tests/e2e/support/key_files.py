"""Key files for tests, whose keys are mostly short words."""

import re


def with_quoted_keys(text):
    """Quotes the key and the id of each line. Comments and quoted keys stay as they are."""
    return re.sub(r"""(?:^|(?<= id=))[^\s"#]\S*""", r'"\g<0>"', text, flags=re.MULTILINE)
