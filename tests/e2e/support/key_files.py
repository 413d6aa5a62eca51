"""Key files for tests, whose keys are mostly short words."""

import re


def with_quoted_keys(text):
    """Quotes the key of each line. Comments and quoted keys stay as they are."""
    return re.sub(r"""^[^\s"#]\S*""", r'"\g<0>"', text, flags=re.MULTILINE)
